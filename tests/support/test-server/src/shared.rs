use std::io::{self, Write};
use std::sync::OnceLock;
use std::{env, process};

use crate::{Product, Server};

impl Server {
    /// The one server of this process, started at the first call.
    ///
    /// With `DATABASE_URL` set it is that one, otherwise a private one of the [product wanted](Product::wanted).
    ///
    /// If there is none, this ends the process with one message that says what to do. A panic would repeat it for each
    /// test.
    pub fn shared() -> &'static Server {
        static SHARED: OnceLock<Server> = OnceLock::new();
        SHARED.get_or_init(|| {
            let server = match env::var("DATABASE_URL").ok().filter(|url| !url.is_empty()) {
                Some(url) => Server::at(&url)
                    .map_err(|error| format!("no server behind DATABASE_URL: {error}; unset it to have one started")),
                None => Server::start(Product::wanted()).map_err(|error| error.to_string()),
            };
            server.unwrap_or_else(|error| {
                // The test harness would swallow `eprintln!`.
                let _ = writeln!(io::stderr(), "\nerror: {error}");
                process::exit(1)
            })
        })
    }
}
