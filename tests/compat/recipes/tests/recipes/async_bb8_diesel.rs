//! Tests a section with `async-bb8-diesel`. The whole section goes into one call of `run`, whose closure may block.

use async_bb8_diesel::{AsyncConnection, ConnectionManager};
use diesel::MysqlConnection;
use diesel_named_lock::{NamedLockError, NamedLockExt};
use testkit::common::{AMPLE_TIME, assert_free, holder, id, server, unique_name};

#[tokio::test]
async fn async_bb8_diesel_runs_a_section_in_run() {
    let manager = ConnectionManager::<MysqlConnection>::new(server().url());
    let pool = bb8::Pool::builder().max_size(1).build(manager).await.unwrap();
    let name = unique_name("bb8");
    let section = {
        let name = name.clone();
        move |conn: &mut MysqlConnection| {
            conn.with_named_lock(&*name, AMPLE_TIME, |conn| Ok::<_, NamedLockError>((id(conn), holder(&name))))
        }
    };
    let (session, seen_holder) = pool.get().await.unwrap().run(section).await.unwrap();
    assert_eq!(seen_holder, Some(session));
    assert_free(&name);
}
