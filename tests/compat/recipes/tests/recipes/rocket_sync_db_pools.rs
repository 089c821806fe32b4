//! Tests a section with `rocket_sync_db_pools`. The whole section goes into one call of `run`, whose closure may block.

use diesel::MysqlConnection;
use diesel_named_lock::{NamedLockError, NamedLockExt};
use rocket::figment::{util::map, value::Value};
use rocket_sync_db_pools::database;
use testkit::common::{AMPLE_TIME, assert_free, holder, id, server, unique_name};

#[database("shop")]
struct Shop(MysqlConnection);

#[tokio::test]
async fn rocket_runs_a_section_in_run() {
    // Rocket's default timeout for getting a connection is 5 seconds, which may be too short on a busy machine.
    let timeout = Value::from(60);
    let database = map! { "url" => Value::from(server().url()), "pool_size" => Value::from(1), "timeout" => timeout };
    let figment = rocket::Config::figment().merge(("databases", map! { "shop" => database }));
    let rocket = rocket::custom(figment).attach(Shop::fairing()).ignite().await.unwrap();
    let name = unique_name("rocket");
    let section = {
        let name = name.clone();
        move |conn: &mut MysqlConnection| {
            conn.with_named_lock(&*name, AMPLE_TIME, |conn| Ok::<_, NamedLockError>((id(conn), holder(&name))))
        }
    };
    let (session, seen_holder) = Shop::get_one(&rocket).await.unwrap().run(section).await.unwrap();
    assert_eq!(seen_holder, Some(session));
    assert_free(&name);
}
