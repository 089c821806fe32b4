use std::fmt;
use std::str::FromStr;

/// The servers that the tests run on. All speak the MySQL protocol and have named locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Product {
    /// The MariaDB Server that is installed on the system.
    MariaDb,
    /// MariaDB Server 10.5, from Debian 11.
    MariaDb10_5,
    /// MariaDB Server 11.8, from Debian 13.
    MariaDb11_8,
    /// The newest release of Oracle's MySQL Server.
    MySql,
    /// MySQL Server 5.7, from conda-forge.
    MySql5_7,
    /// MySQL Server 8.0, from conda-forge.
    MySql8_0,
    /// MySQL Server 8.4, from conda-forge.
    MySql8_4,
}

/// The values that the environment variable `TEST_SERVER` accepts.
const NAMES: [(&str, Product); 7] = [
    ("mariadb", Product::MariaDb),
    ("mariadb-10.5", Product::MariaDb10_5),
    ("mariadb-11.8", Product::MariaDb11_8),
    ("mysql", Product::MySql),
    ("mysql-5.7", Product::MySql5_7),
    ("mysql-8.0", Product::MySql8_0),
    ("mysql-8.4", Product::MySql8_4),
];

impl Product {
    /// Returns the product that the environment variable `TEST_SERVER` names: `mariadb` (the default), `mysql`, or a
    /// release such as `mysql-8.4`.
    ///
    /// # Panics
    ///
    /// Panics if `TEST_SERVER` has an unknown value.
    pub fn wanted() -> Product {
        let name = std::env::var("TEST_SERVER").unwrap_or_default();
        match name.as_str() {
            "" => Product::MariaDb,
            name => name.parse().unwrap_or_else(|error| panic!("TEST_SERVER: {error}")),
        }
    }

    /// Returns whether this is any release of MariaDB.
    pub fn is_mariadb(self) -> bool {
        matches!(self, Product::MariaDb | Product::MariaDb10_5 | Product::MariaDb11_8)
    }

    /// Returns the name of the folder into which `tests/setup.sh` unpacks this release. Returns `None` for `MariaDb`
    /// and `MySql`, which name no particular version.
    pub(crate) fn folder(self) -> Option<&'static str> {
        let (name, _) = NAMES.into_iter().find(|(_, product)| *product == self)?;
        (!matches!(self, Product::MariaDb | Product::MySql)).then_some(name)
    }

    /// Tells MariaDB and MySQL apart by what a server returns for `SELECT VERSION()`.
    pub(crate) fn of_version(version: &str) -> Product {
        if version.contains("MariaDB") { Product::MariaDb } else { Product::MySql }
    }
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_mariadb() { "MariaDB" } else { "MySQL" })
    }
}

impl FromStr for Product {
    type Err = String;

    fn from_str(name: &str) -> Result<Product, String> {
        let found = NAMES.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, product)| product).ok_or_else(|| {
            let [names @ .., last] = NAMES.map(|(known, _)| format!("`{known}`"));
            format!("no server product {name:?}: {} or {last}", names.join(", "))
        })
    }
}
