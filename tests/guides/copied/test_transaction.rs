use std::fmt::Debug;

use diesel::{Connection, MysqlConnection};

pub fn test_transaction<T, E: Debug>(url: &str, test: impl FnOnce(&mut MysqlConnection) -> Result<T, E>) -> T {
    let mut conn = MysqlConnection::establish(url).unwrap();
    conn.begin_test_transaction().unwrap();
    test(&mut conn).unwrap()
}
