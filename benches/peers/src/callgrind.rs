//! Counts the instructions that a program executes, grouped by the library that they belong to.

use std::{collections::BTreeMap, env, fs, path::Path, process::Command};

/// The library that an instruction belongs to. The names of the instruction's object file, source file and function
/// determine the library.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Ours,
    Diesel,
    ClientLibrary,
    Allocator,
    /// The rest of the C library, such as copying, comparing and system calls.
    CLibrary,
    /// The benchmark itself, and Rust's standard library. Standard library code that is inlined into another origin
    /// counts towards that origin instead.
    RustLibrary,
}

pub type Instructions = BTreeMap<Origin, f64>;

/// Runs this executable with `arguments` under callgrind, and returns its instruction counts.
pub fn count(arguments: &[&str], database_url: &str) -> Instructions {
    let profile = env::temp_dir().join(format!("callgrind.{}", std::process::id()));
    let status = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--compress-strings=no", "--compress-pos=no"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(env::current_exe().expect("this program"))
        .args(arguments)
        .env("DATABASE_URL", database_url)
        .status()
        .expect("valgrind");
    assert!(status.success(), "{arguments:?} under valgrind: {status}");
    let instructions = sum(&fs::read_to_string(&profile).expect("what valgrind found"));
    fs::remove_file(profile).expect("to remove it");
    instructions
}

/// Adds up the costs in a profile. Valgrind's manual describes the format under "Callgrind Format Specification".
fn sum(profile: &str) -> Instructions {
    let (mut object, mut file, mut function, mut callee) = ("", "", "", "");
    let mut after_call = false;
    let mut instructions = Instructions::new();
    for line in profile.lines() {
        match line.split_once('=') {
            Some(("ob", name)) => object = name,
            Some(("fl" | "fi" | "fe", name)) => file = name,
            Some(("fn", name)) => function = name,
            Some(("cfn", name)) => callee = name,
            Some(("calls", _)) => after_call = true,
            _ if line.starts_with(|first: char| first.is_ascii_digit()) => {
                let cost: f64 = line.split(' ').nth(1).and_then(|cost| cost.parse().ok()).expect("a cost");
                let caller = origin(object, file, function);
                if !after_call {
                    *instructions.entry(caller).or_default() += cost;
                } else if is_allocator(callee) && !is_c_library(object) {
                    // The functions that the allocator calls have other names, or no name, and are counted as
                    // `CLibrary`. So move the cost of the whole call from `CLibrary` to `Allocator`.
                    *instructions.entry(Origin::Allocator).or_default() += cost;
                    *instructions.entry(Origin::CLibrary).or_default() -= cost;
                }
                after_call = false;
            }
            _ => {}
        }
    }
    instructions
}

fn origin(object: &str, file: &str, function: &str) -> Origin {
    if object.contains("libmariadb") || object.contains("libmysqlclient") {
        return Origin::ClientLibrary;
    }
    if Path::new(object) != env::current_exe().expect("this program") {
        return Origin::CLibrary;
    }
    // Classify by source file first, because a function may contain code that was inlined from other crates. Code from
    // the standard library is attributed to the function that contains it. A trait method belongs to the crate of the
    // implementing type. That type comes first in a name such as `<OurType as DieselTrait>::function`.
    let function = function.trim_start_matches(['<', '&']);
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate's folder");
    if Path::new(file).starts_with(root.join("src")) || file.starts_with("src/") {
        Origin::Ours
    } else if ["diesel-2", "diesel-async-"]
        .iter()
        .any(|name| file.contains(&format!("/{name}")) || file.starts_with(name))
    {
        Origin::Diesel
    } else if ["/mysql_async-", "/mysql_common-"].iter().any(|folder| file.contains(folder)) {
        Origin::ClientLibrary
    } else if function.starts_with("diesel_named_lock::") {
        Origin::Ours
    } else if function.starts_with("diesel::") {
        Origin::Diesel
    } else {
        Origin::RustLibrary
    }
}

fn is_c_library(object: &str) -> bool {
    object.contains("/libc.so") || object.contains("/ld-linux")
}

fn is_allocator(function: &str) -> bool {
    matches!(function.split(['@', '\'']).next(), Some("malloc" | "calloc" | "realloc" | "free" | "posix_memalign"))
}
