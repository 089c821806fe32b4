//! Tests that sections work on each kind of MySQL connection that Diesel offers.

use diesel::{
    connection::{
        AnsiTransactionManager, CacheSize, ConnectionSealed, Instrumentation, LoadConnection, SimpleConnection,
    },
    expression::QueryMetadata,
    prelude::*,
    query_builder::{Query, QueryFragment, QueryId},
    r2d2::{ConnectionManager, ManageConnection, Pool, TestCustomizer},
    sql_query,
};
use diesel_named_lock::{NamedLockConnection, NamedLockError, NamedLockExt};

use testkit::{
    backend::{Db, DbConnection},
    common::*,
};

/// Runs a section with a transaction inside, and returns whether the session of `conn` held the lock meanwhile.
fn is_held_inside_section<C: NamedLockConnection<Db>>(conn: &mut C, name: &str) -> bool {
    let outcome: Result<_, NamedLockError> = conn.with_named_lock(name, AMPLE_TIME, |conn| {
        let inside = conn.transaction(|conn| {
            sql_query("SELECT 1").execute(conn)?;
            Ok::<_, NamedLockError>(id(conn))
        })?;
        Ok(holder(name) == Some(inside))
    });
    outcome.unwrap()
}

#[test]
fn a_section_works_on_a_plain_connection() {
    let name = unique_name("plain");
    assert!(is_held_inside_section(&mut connect(), &name));
    assert_free(&name);
}

#[test]
fn a_section_works_on_a_pooled_connection() {
    let (pool, name) = (pool_of_one(), unique_name("pooled"));
    assert!(is_held_inside_section(&mut pool.get().unwrap(), &name));
    assert_free(&name);
}

#[test]
fn a_section_works_on_a_dereferenced_pooled_connection() {
    let (pool, name) = (pool_of_one(), unique_name("deref"));
    assert!(is_held_inside_section(&mut *pool.get().unwrap() as &mut DbConnection, &name));
    assert_free(&name);
}

#[derive(Debug)]
struct CustomManager(ConnectionManager<DbConnection>);

impl ManageConnection for CustomManager {
    type Connection = DbConnection;
    type Error = diesel::r2d2::Error;

    fn connect(&self) -> Result<DbConnection, Self::Error> {
        let mut conn = self.0.connect()?;
        conn.batch_execute("SET @connected_by = 'own manager'")?;
        Ok(conn)
    }

    fn is_valid(&self, conn: &mut DbConnection) -> Result<(), Self::Error> {
        self.0.is_valid(conn)
    }

    fn has_broken(&self, conn: &mut DbConnection) -> bool {
        self.0.has_broken(conn)
    }
}

#[test]
fn a_section_works_on_a_connection_of_a_custom_manager() {
    let name = unique_name("own_manager");
    let manager = CustomManager(ConnectionManager::new(server().url()));
    let pool = Pool::builder().max_size(1).build(manager).unwrap();
    assert!(is_held_inside_section(&mut pool.get().unwrap(), &name));
    assert_free(&name);
}

#[test]
fn a_section_works_on_a_pool_with_test_customizer() {
    let name = unique_name("test_pool");
    let pool = Pool::builder()
        .max_size(1)
        .connection_customizer(Box::new(TestCustomizer))
        .build(Manager::new(server().url()))
        .unwrap();
    assert!(is_held_inside_section(&mut pool.get().unwrap(), &name));
    assert_free(&name);
}

#[test]
fn a_section_works_without_a_statement_cache() {
    let name = unique_name("uncached");
    let mut conn = connect();
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    assert!(is_held_inside_section(&mut conn, &name));
    assert_free(&name);
}

/// An application's connection type that forwards every method except `set_prepared_statement_cache_size`.
struct Wrapper(DbConnection);

impl ConnectionSealed for Wrapper {}

impl SimpleConnection for Wrapper {
    fn batch_execute(&mut self, sql: &str) -> QueryResult<()> {
        self.0.batch_execute(sql)
    }
}

impl Connection for Wrapper {
    type Backend = Db;
    type TransactionManager = AnsiTransactionManager;

    fn establish(url: &str) -> ConnectionResult<Self> {
        DbConnection::establish(url).map(Self)
    }

    fn execute_returning_count<T: QueryFragment<Db> + QueryId>(&mut self, source: &T) -> QueryResult<usize> {
        self.0.execute_returning_count(source)
    }

    fn transaction_state(&mut self) -> &mut AnsiTransactionManager {
        self.0.transaction_state()
    }

    fn instrumentation(&mut self) -> &mut dyn Instrumentation {
        self.0.instrumentation()
    }

    fn set_instrumentation(&mut self, hook: impl Instrumentation) {
        self.0.set_instrumentation(hook);
    }

    fn set_prepared_statement_cache_size(&mut self, _: CacheSize) {
        panic_on_purpose()
    }
}

impl LoadConnection for Wrapper {
    type Cursor<'conn, 'query> = <DbConnection as LoadConnection>::Cursor<'conn, 'query>;
    type Row<'conn, 'query> = <DbConnection as LoadConnection>::Row<'conn, 'query>;

    fn load<'conn, 'query, T>(&'conn mut self, source: T) -> QueryResult<Self::Cursor<'conn, 'query>>
    where
        T: Query + QueryFragment<Db> + QueryId + 'query,
        Db: QueryMetadata<T::SqlType>,
    {
        self.0.load(source)
    }
}

#[test]
fn a_section_works_on_a_wrapper_that_panics_when_the_cache_size_is_set() {
    let name = unique_name("wrapper");
    assert!(is_held_inside_section(&mut Wrapper(connect()), &name));
    assert_free(&name);
}

#[test]
fn a_section_works_over_tcp() {
    let name = unique_name("tcp");
    assert!(is_held_inside_section(&mut DbConnection::establish(server().tcp_url()).unwrap(), &name));
    assert_free(&name);
}
