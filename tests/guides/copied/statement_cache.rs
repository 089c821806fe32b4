use diesel::{Connection, connection::CacheSize};

pub fn clear_statement_cache(conn: &mut impl Connection) {
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    conn.set_prepared_statement_cache_size(CacheSize::Unbounded);
}
