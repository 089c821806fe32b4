use std::io::{self, Write};
use std::sync::OnceLock;
use std::{env, process};

use crate::{Product, Server};

impl Server {
    /// Returns the server that all tests of this process share. The first call starts it.
    ///
    /// If `DATABASE_URL` is set, that server is used. Otherwise a private server of the [product under
    /// test](Product::wanted) is started.
    ///
    /// If no server is available, this function prints instructions and exits the process. It doesn't panic, because
    /// each test would then repeat the message.
    pub fn shared() -> &'static Server {
        static SHARED: OnceLock<Server> = OnceLock::new();
        SHARED.get_or_init(|| {
            let server = match env::var("DATABASE_URL").ok().filter(|url| !url.is_empty()) {
                Some(url) => Server::at(&url)
                    .map_err(|error| format!("no server behind DATABASE_URL: {error}; unset it to have one started")),
                None => Server::start(Product::wanted()).map_err(|error| error.to_string()),
            };
            server.unwrap_or_else(|error| {
                // Write to stderr directly, because the test harness captures `eprintln!`.
                let _ = writeln!(io::stderr(), "\nerror: {error}");
                process::exit(1)
            })
        })
    }
}
