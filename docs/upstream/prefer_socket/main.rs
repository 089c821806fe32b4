//! By default, mysql_async reconnects through a local Unix socket, even if the URL names a remote server.

use std::{env, error::Error};

use mysql_async::{Conn, Opts, OptsBuilder, prelude::Queryable};

const WHERE_AM_I: &str = "SELECT @@port, HOST FROM information_schema.PROCESSLIST WHERE ID = CONNECTION_ID()";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let default = Opts::from_url(&env::var("DATABASE_URL")?)?;
    let without_socket = OptsBuilder::from_opts(default.clone()).prefer_socket(false).into();
    for (title, opts) in [("default", default), ("prefer_socket=false", without_socket)] {
        let mut conn = Conn::new(opts).await?;
        let (port, client): (u16, String) = conn.query_first(WHERE_AM_I).await?.ok_or("the session is not listed")?;
        println!("{title}: the server on port {port} sees the client {client}");
        conn.disconnect().await?;
    }
    Ok(())
}
