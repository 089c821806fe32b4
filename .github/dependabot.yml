# The workflow's `cargo update` stays within the requirements in Cargo.toml, so it never finds Diesel's next minor
# version. Dependabot also proposes releases outside those requirements.
version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      # These crates must be raised together. CONTRIBUTING.md has the steps, under "A new version of Diesel".
      diesel:
        patterns: ["diesel*", "mysql_async", "mysqlclient-sys"]
      others:
        patterns: ["*"]
        exclude-patterns: ["diesel*", "mysql_async", "mysqlclient-sys"]
