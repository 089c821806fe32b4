//! Gives a test its own database on the shared server.

use diesel::{
    connection::SimpleConnection,
    prelude::*,
    r2d2::{ConnectionManager, Pool},
};
use url::Url;

use crate::{
    backend::DbConnection,
    common::{self, Manager, number, server, unique_name},
};

/// A database on the shared server. Dropping this value drops the database.
pub struct Database {
    pub name: String,
    pub url: String,
}

/// Creates an empty database with a unique name.
pub fn database() -> Database {
    database_named(unique_name("own"))
}

pub fn database_named(name: String) -> Database {
    common::connect().batch_execute(&format!("CREATE DATABASE {name}")).expect("CREATE DATABASE");
    let mut url = Url::parse(server().url()).expect("the server's URL");
    url.set_path(&name);
    Database { name, url: url.into() }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _ = common::connect().batch_execute(&format!("DROP DATABASE {}", self.name));
    }
}

impl Database {
    pub fn tcp_url(&self) -> String {
        let mut url = Url::parse(server().tcp_url()).expect("the server's URL");
        url.set_path(&self.name);
        url.into()
    }

    pub fn connect(&self) -> DbConnection {
        DbConnection::establish(&self.url).expect("a connection to the test's database")
    }

    /// Connects as a new account that has only these grants, such as `SELECT ON goods`.
    pub fn connect_with_grants(&self, grants: &[&str]) -> DbConnection {
        DbConnection::establish(&self.url_with_grants(grants)).expect("a connection of a new account")
    }

    /// Creates an account that has only these grants, and returns the database's URL for that account.
    pub fn url_with_grants(&self, grants: &[&str]) -> String {
        let (account, mut root) = (unique_name("user"), self.connect());
        for host in ["localhost", "%"] {
            root.batch_execute(&format!("CREATE USER {account}@'{host}'")).expect("CREATE USER");
            for grant in grants {
                root.batch_execute(&format!("GRANT {grant} TO {account}@'{host}'")).expect("GRANT");
            }
        }
        let mut url = Url::parse(&self.url).expect("the database's URL");
        url.set_username(&account).and(url.set_password(None)).expect("a URL with a host");
        url.into()
    }

    pub fn pool_of_one(&self) -> Pool<Manager> {
        Pool::builder().max_size(1).build(ConnectionManager::new(&self.url)).expect("a pool")
    }

    /// Adds the keys `0000` to `2499`, each after `prefix`, to each job in the ledger. Their runs are copies of the
    /// job's last run, which must have succeeded.
    pub fn add_succeeded_keys(&self, prefix: &str) {
        let numbers = (0..50).map(|number| format!("SELECT {number} AS n")).collect::<Vec<_>>().join(" UNION ");
        let columns = "runs, started_at, counts_from, ended_at, host, process_id, connection_id";
        let insert = format!(
            "INSERT INTO named_lock_ledger (job, job_key, {columns})
             SELECT job, CONCAT('{prefix}', LPAD(a.n * 50 + b.n, 4, '0')), {columns}
             FROM named_lock_ledger, ({numbers}) AS a, ({numbers}) AS b WHERE job_key = ''"
        );
        self.connect().batch_execute(&insert).expect("the keys");
    }

    pub fn has_table(&self, table: &str) -> bool {
        let query = format!(
            "SELECT COUNT(*) AS number FROM information_schema.TABLES
             WHERE TABLE_SCHEMA = '{}' AND TABLE_NAME = '{table}'",
            self.name
        );
        number(&mut common::connect(), &query) == Some(1)
    }
}
