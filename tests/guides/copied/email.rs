use diesel_named_lock::LockName;

/// Returns `None` for an address with spaces or non-ASCII characters, which a collation may treat as equal to others.
pub fn lock_of_email(email: &str) -> Option<LockName> {
    let is_plain = email.bytes().all(|byte| byte.is_ascii_graphic());
    is_plain.then(|| LockName::hashed(&format!("shop:registration-by-email-address:{}", email.to_ascii_lowercase())))
}
