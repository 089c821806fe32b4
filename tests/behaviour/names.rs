//! Tests lock names. A valid name must identify one lock on the server, and an invalid name must never be sent.

use std::{assert_matches, borrow::Cow, str::FromStr, time::Duration};

use diesel::connection::SimpleConnection;
use diesel_named_lock::{InvalidName, LockName, NamedLock, NamedLockError, NamedLockExt};
use proptest::{
    prelude::*,
    test_runner::{Config, TestRunner},
};

use testkit::common::*;

/// Runs `test` on `cases` values from `strategy`. The closure can capture connections, which all cases then share.
fn for_all<S: Strategy>(cases: u32, strategy: S, test: impl Fn(S::Value) -> Result<(), TestCaseError>) {
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    TestRunner::new(config).run(&strategy, test).unwrap_or_else(|failure| panic!("{failure}"));
}

/// Generates Unicode text of up to 69 characters, so some texts exceed the limit of 64. Troublesome characters, such as
/// NUL and quotes, are overrepresented.
fn text() -> impl Strategy<Value = String> {
    let character = prop_oneof![
        4 => any::<char>(),
        2 => proptest::char::range(' ', '~'),
        2 => proptest::char::range('\u{80}', '\u{FFFF}'),
        1 => prop::sample::select(vec!['\0', '\n', ' ', '\'', '\\', '%', '`', 'ß', 'İ', '\u{FFFF}', '\u{10000}', '🔒']),
    ];
    prop::collection::vec(character, 0..70).prop_map(|characters| characters.into_iter().collect())
}

#[test]
fn every_valid_name_locks_that_same_name_on_the_server() {
    let ours = std::cell::RefCell::new(connect());
    let theirs = std::cell::RefCell::new(connect());
    for_all(400, text().prop_filter("valid", |text| LockName::new(text.as_str()).is_ok()), |text| {
        let (mut ours, mut theirs) = (ours.borrow_mut(), theirs.borrow_mut());
        let outcome: Result<_, NamedLockError> =
            ours.with_named_lock(&text, AMPLE_TIME, |_| Ok((holder(&text), get_lock(&mut *theirs, &text, 0))));
        let (holder_inside, by_hand) = outcome.map_err(|error| TestCaseError::fail(error.to_string()))?;
        prop_assert_eq!(holder_inside, Some(id(&mut *ours)), "the server does not know it by the name given");
        prop_assert_eq!(by_hand, Some(0), "another program gets the lock of the same name");
        prop_assert_eq!(holder(&text), None);
        Ok(())
    });
}

#[test]
fn a_name_is_valid_if_and_only_if_it_has_1_to_64_supported_characters() {
    for_all(2000, text(), |text| {
        let chars = text.chars().count();
        let fits = (1..=64).contains(&chars) && text.chars().all(|c| c != '\0' && c <= '\u{FFFF}');
        prop_assert_eq!(LockName::new(text.as_str()).is_ok(), fits);
        prop_assert_eq!(LockName::from_str(&text), LockName::try_from(text.clone()));
        Ok(())
    });
}

/// The test kills the session first, so any statement that was sent would cause a different error than `InvalidName`.
#[test]
fn bad_names_are_refused_before_any_io() {
    let mut conn = connect();
    let own_id = id(&mut conn);
    kill(own_id);
    wait_until("the killed session to be gone", || !is_alive(own_id));
    let too_long = "x".repeat(65);
    for bad in ["", &too_long, "lock🔒", "nul\0"] {
        let outcome: Result<(), NamedLockError> = conn.with_named_lock(bad, AMPLE_TIME, |_| unreachable!("refused"));
        assert_matches!(outcome, Err(NamedLockError::InvalidName(_)), "{bad:?}");
    }
}

#[test]
fn bad_names_leave_the_connection_usable() {
    let (mut conn, name) = (connect(), unique_name("usable"));
    let refused: Result<(), NamedLockError> = conn.with_named_lock("", Duration::MAX, |_| unreachable!("refused"));
    assert!(refused.is_err());
    let outcome: Result<_, NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |conn| Ok(id(conn)));
    outcome.unwrap();
}

#[test]
fn the_longest_names_are_accepted_by_the_server() {
    let mut conn = connect();
    for longest in ["x".repeat(64), "€".repeat(64), "\u{FFFF}".repeat(64)] {
        let outcome: Result<_, NamedLockError> = conn.with_named_lock(&longest, AMPLE_TIME, |_| Ok(()));
        outcome.unwrap();
    }
}

#[test]
fn an_invalid_name_error_shows_the_name_and_the_remedy() {
    let message = |name: &str| LockName::new(name).unwrap_err().to_string();
    assert_eq!(
        message(&"x".repeat(65)),
        format!(
            "lock name {:?} has 65 characters, more than 64: shorten it, or use `LockName::hashed`",
            "x".repeat(65)
        )
    );
    assert_eq!(
        message("a\0b"),
        "lock name \"a\\0b\" contains '\\0': NUL and characters above U+FFFF can't be in a name; \
         use `LockName::hashed` for arbitrary text"
    );
    assert_eq!(message(""), "lock name is empty: it must have 1 to 64 characters");
}

/// Different versions of an application must contend for the same lock, so a text's hashed name must never change.
#[test]
fn hashed_names_never_change() {
    for (text, name) in [
        ("", "#e3b0c44298fc1c149afbf4c8996fb924"),
        ("abc", "abc#ba7816bf8f01cfea414140de5dae2223"),
        ("Abc", "abc#06d90109c8cce34ec0c776950465421e"),
        ("🔒 NUL\0", "--nul-#ae17651414bb4831de03562250624fe3"),
        (
            "https://example.com/a/very/long/path?with=a&query=string",
            "https://example.com/a/very/long#cca3980ffaee0617f1bfea43e720de6a",
        ),
    ] {
        assert_eq!(LockName::hashed(text).as_str(), name, "{text:?}");
    }
}

#[test]
fn hashing_any_text_gives_a_valid_name() {
    for_all(2000, text(), |text| {
        let name = LockName::hashed(&text);
        prop_assert_eq!(LockName::new(name.as_str()), Ok(name));
        Ok(())
    });
}

#[test]
fn texts_that_differ_never_share_a_lock_once_hashed() {
    // Many of the pairs are nearly equal on purpose: they differ only in letter case or in a trailing space.
    let pair = (text(), text()).prop_flat_map(|(one, other)| {
        let cased = one.to_uppercase();
        let longer = format!("{one} ");
        (Just(one), prop::sample::select(vec![other, cased, longer]))
    });
    let ours = std::cell::RefCell::new(connect());
    let theirs = std::cell::RefCell::new(connect());
    for_all(200, pair, |(one, other)| {
        let (mut ours, mut theirs) = (ours.borrow_mut(), theirs.borrow_mut());
        let (a, b) = (LockName::hashed(&one), LockName::hashed(&other));
        let outcome: Result<_, NamedLockError> =
            ours.with_named_lock(&a, AMPLE_TIME, |_| theirs.try_with_named_lock(&b, |_| Ok::<_, NamedLockError>(())));
        let both_held = outcome.map_err(|error| TestCaseError::fail(error.to_string()))?.is_some();
        prop_assert_eq!(both_held, one != other, "{} and {}", a, b);
        Ok(())
    });
}

#[test]
fn scopes_keep_names_apart() {
    assert_eq!(LockName::scoped("shop", "stock").unwrap().as_str(), "shop:stock");
    assert_eq!(LockName::scoped("shop", "a:b").unwrap().as_str(), "shop:a:b");
    assert_matches!(LockName::scoped("shop:a", "b"), Err(InvalidName::Scope { .. }), "would be shop:a:b, too");
    assert_matches!(LockName::scoped("", "stock"), Err(InvalidName::Scope { .. }));
    assert_eq!(LockName::scoped("shop", ""), Err(InvalidName::Empty));
    assert_matches!(LockName::scoped("shop", &"x".repeat(60)), Err(InvalidName::TooLong { chars: 65, .. }));
}

#[test]
fn names_can_be_given_as_any_kind_of_text() {
    let name = LockName::new("stock").unwrap();
    let text = String::from("stock");
    let all = [
        NamedLock::new("stock"),
        NamedLock::new(&text),
        NamedLock::new(Cow::Borrowed("stock")),
        NamedLock::all_of(&["stock"]),
        NamedLock::all_of(["stock"].iter()),
        NamedLock::all_of(vec![text]),
        NamedLock::all_of([&name, &name]),
    ];
    for lock in all {
        assert_eq!(lock.unwrap().names(), std::slice::from_ref(&name));
    }
    assert_eq!(name, "stock");
    assert_eq!(name, *"stock");
}

#[test]
fn with_named_lock_accepts_str_string_and_lock_name() {
    let (mut conn, name) = (connect(), unique_name("kinds"));
    let checked = LockName::new(name.as_str()).unwrap();
    let outcomes: [Result<Option<u64>, NamedLockError>; 5] = [
        conn.with_named_lock(name.as_str(), AMPLE_TIME, |_| Ok(holder(&name))),
        conn.with_named_lock(name.clone(), AMPLE_TIME, |_| Ok(holder(&name))),
        conn.with_named_lock(&name, AMPLE_TIME, |_| Ok(holder(&name))),
        conn.with_named_lock(&checked, AMPLE_TIME, |_| Ok(holder(&name))),
        conn.with_named_lock(checked.clone(), AMPLE_TIME, |_| Ok(holder(&name))),
    ];
    let own_id = id(&mut conn);
    for outcome in outcomes {
        assert_eq!(outcome.unwrap(), Some(own_id));
    }
}

/// Character set settings that could corrupt a name. Some of these character sets read UTF-8 bytes as different
/// characters, or as half of a character. `ucs2` can't be a client's character set, so it appears only in
/// `character_set_connection`.
const CHARACTER_SETS: [&str; 8] = [
    "NAMES latin1",
    "NAMES cp1251",
    "NAMES utf8mb3",
    "NAMES binary",
    "NAMES gbk",
    "NAMES sjis",
    "character_set_connection = ucs2",
    "NAMES gbk, character_set_connection = ucs2",
];
const LETTERS: [&str; 3] = ["käse", "ソ能表", "縗\\'"];

/// Returns two locks. The first has only `name`. The second has another name as well, so it uses the statements that
/// handle several names at once.
fn locks_of(name: &str) -> [NamedLock; 2] {
    [NamedLock::new(name), NamedLock::all_of([name, &unique_name("with")])]
        .map(|lock| lock.unwrap().timeout(AMPLE_TIME))
}

/// If the name's meaning depended on the character set, the release would target a different lock, and the connection
/// would return to the pool with the original lock held.
#[test]
fn the_lock_is_released_after_the_closure_changes_the_character_set() {
    for (charset, letters) in CHARACTER_SETS.iter().flat_map(|charset| LETTERS.map(|letters| (charset, letters))) {
        let (pool, name) = (pool_of_one(), unique_name(letters));
        for lock in locks_of(&name) {
            let mut conn = pool.get().unwrap();
            conn.batch_execute("SET NAMES utf8mb4").unwrap();
            let outcome: Result<(), NamedLockError> = lock.run(&mut conn, |conn| {
                assert_eq!(holder(&name), Some(id(conn)), "by this name for others, too");
                conn.batch_execute(&format!("SET {charset}"))?;
                assert!(conn.still_holds(&*name)?);
                Ok(())
            });
            assert!(outcome.is_ok(), "{charset}: {outcome:?}");
            drop(conn);
            assert_free(&name);
        }
    }
}

#[test]
fn sessions_with_different_character_sets_share_the_same_lock() {
    for (charset, letters) in CHARACTER_SETS.iter().flat_map(|charset| LETTERS.map(|letters| (charset, letters))) {
        let (mut one, mut other, name) = (connect(), connect(), unique_name(letters));
        other.batch_execute(&format!("SET {charset}")).unwrap();
        for lock in locks_of(&name) {
            let inner: Result<_, NamedLockError> = one.with_named_lock(&name, AMPLE_TIME, |_| {
                let inner: Result<(), NamedLockError> = lock.clone().no_wait().run(&mut other, |_| Ok(()));
                Ok(inner)
            });
            let inner = inner.unwrap();
            let is_busy = matches!(&inner, Err(NamedLockError::Timeout { name: busy, .. }) if *busy == *name);
            assert!(is_busy, "{charset}: {inner:?}");
            let own_id = id(&mut other);
            let seen: Result<_, NamedLockError> = lock.run(&mut other, |_| Ok(holder(&name)));
            assert_eq!(seen.unwrap(), Some(own_id), "{charset}: the text of a session of UTF-8 names the same lock");
        }
    }
}
