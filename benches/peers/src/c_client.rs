//! Calls the C client library with as little overhead as possible. Each statement is prepared once, and its buffers are
//! bound once.

// This module measures the lowest possible cost, so it calls the C library without a wrapper. Any failure panics,
// because the comparison would be meaningless without this result.
#![allow(unsafe_code)]

use std::{
    cell::Cell,
    ffi::{CStr, CString, c_char, c_ulong, c_void},
    mem, ptr,
};

use mysqlclient_sys as ffi;
use percent_encoding::percent_decode_str;
use url::Url;

/// A connection that stays open until the benchmark process exits.
pub struct Connection(*mut ffi::MYSQL);

impl Connection {
    /// Connects with the same transport and character set as Diesel, so that the costs are comparable.
    ///
    /// `url` has Diesel's format, but the `ssl_` options are ignored.
    pub fn establish(url: &str) -> Self {
        let url = Url::parse(url).unwrap();
        let text = |part: &str| CString::new(percent_decode_str(part).collect::<Vec<u8>>()).unwrap();
        let host = url.host_str().map(text);
        let user = text(url.username());
        let password = url.password().map(text);
        let database = text(url.path().trim_start_matches('/'));
        let socket = url.query_pairs().find(|(key, _)| key == "unix_socket").map(|(_, path)| text(&path));
        let or_null = |text: &Option<CString>| text.as_ref().map_or(ptr::null(), |text| text.as_ptr());

        // SAFETY: The strings outlive the calls, which copy them, and a null pointer means that an argument is absent.
        // The handle comes from `mysql_init`.
        unsafe {
            let conn = ffi::mysql_init(ptr::null_mut());
            assert!(!conn.is_null(), "out of memory");
            let charset = c"utf8mb4".as_ptr().cast::<c_void>();
            ffi::mysql_options(conn, ffi::mysql_option::MYSQL_SET_CHARSET_NAME, charset);
            let connected = ffi::mysql_real_connect(
                conn,
                or_null(&host),
                user.as_ptr(),
                or_null(&password),
                database.as_ptr(),
                url.port().unwrap_or(0).into(),
                or_null(&socket),
                0,
            );
            assert!(!connected.is_null(), "{}", message(ffi::mysql_error(conn)));
            Self(conn)
        }
    }

    /// Prepares a query that returns one row of `COLUMNS` integers.
    pub fn prepare<const COLUMNS: usize>(&self, sql: &CStr, parameters: &[Parameter]) -> Statement<COLUMNS> {
        // Leak the result buffers, because the C library keeps pointers to them and the statement is never closed.
        let response: &'static [Column; COLUMNS] = Box::leak(Box::new(std::array::from_fn(|_| Column::default())));
        let mut parameters: Vec<_> = parameters.iter().map(Parameter::bind).collect();
        let mut results = response.each_ref().map(Column::bind);

        // SAFETY: The connection handle is never closed. Each bind call copies one structure per parameter or column,
        // and the assertions check those counts. The buffers that the structures point to are static. The library only
        // reads the parameter buffers. It writes to the column buffers, which are `Cell`s that no other thread can
        // access.
        unsafe {
            let statement = ffi::mysql_stmt_init(self.0);
            assert!(!statement.is_null(), "out of memory");
            let prepared =
                ffi::mysql_stmt_prepare(statement, sql.as_ptr(), c_ulong::try_from(sql.count_bytes()).unwrap());
            check(statement, prepared == 0);
            let count = usize::try_from(ffi::mysql_stmt_param_count(statement)).unwrap();
            assert_eq!(count, parameters.len(), "parameters of {sql:?}");
            assert_eq!(ffi::mysql_stmt_field_count(statement) as usize, COLUMNS, "columns of {sql:?}");
            check(statement, ffi::mysql_stmt_bind_param(statement, parameters.as_mut_ptr()) == ffi::FALSE);
            check(statement, ffi::mysql_stmt_bind_result(statement, results.as_mut_ptr()) == ffi::FALSE);
            Statement { statement, response }
        }
    }
}

/// A parameter of a statement. The value is static, because the C library keeps a pointer to it.
pub enum Parameter {
    Text(&'static str),
    Seconds(&'static u32),
}

impl Parameter {
    fn bind(&self) -> ffi::MYSQL_BIND {
        use ffi::enum_field_types::*;
        match *self {
            Self::Text(text) => bind(MYSQL_TYPE_STRING, text.as_ptr(), text.len()),
            Self::Seconds(seconds) => bind(MYSQL_TYPE_LONG, ptr::from_ref(seconds), size_of::<u32>()),
        }
    }
}

#[derive(Default)]
struct Column {
    number: Cell<i64>,
    is_null: Cell<ffi::my_bool>,
}

impl Column {
    fn bind(&self) -> ffi::MYSQL_BIND {
        let kind = ffi::enum_field_types::MYSQL_TYPE_LONGLONG;
        ffi::MYSQL_BIND { is_null: self.is_null.as_ptr(), ..bind(kind, self.number.as_ptr(), size_of::<i64>()) }
    }

    fn get(&self) -> Option<i64> {
        (self.is_null.get() == ffi::FALSE).then(|| self.number.get())
    }
}

/// A prepared statement and its result buffers. The statement is never closed.
pub struct Statement<const COLUMNS: usize> {
    statement: *mut ffi::MYSQL_STMT,
    response: &'static [Column; COLUMNS],
}

impl<const COLUMNS: usize> Statement<COLUMNS> {
    /// Executes the statement, and returns its only row.
    pub fn query(&mut self) -> [Option<i64>; COLUMNS] {
        // SAFETY: The statement and its connection are never closed, and the buffers are static. Only this thread can
        // use the statement and the connection, because raw pointers are not `Send`.
        unsafe {
            check(self.statement, ffi::mysql_stmt_execute(self.statement) == 0);
            check(self.statement, ffi::mysql_stmt_store_result(self.statement) == 0);
            check(self.statement, ffi::mysql_stmt_fetch(self.statement) == 0);
            check(self.statement, ffi::mysql_stmt_free_result(self.statement) == ffi::FALSE);
        }
        self.response.each_ref().map(Column::get)
    }
}

/// Returns a `MYSQL_BIND` that points to `buffer`, for a value that is not NULL.
fn bind<T>(kind: ffi::enum_field_types, buffer: *const T, bytes: usize) -> ffi::MYSQL_BIND {
    // SAFETY: `MYSQL_BIND` is a C structure of numbers and pointers. According to the library's manual, zero means that
    // a field is not set.
    let mut bind: ffi::MYSQL_BIND = unsafe { mem::zeroed() };
    bind.buffer_type = kind;
    bind.buffer = buffer.cast_mut().cast();
    bind.buffer_length = c_ulong::try_from(bytes).unwrap();
    bind
}

/// # Safety
///
/// `statement` must be an open statement handle.
unsafe fn check(statement: *mut ffi::MYSQL_STMT, ok: bool) {
    // SAFETY: For an open statement, `mysql_stmt_error` always returns a C string, which may be empty.
    assert!(ok, "{}", unsafe { message(ffi::mysql_stmt_error(statement)) });
}

/// # Safety
///
/// `text` must point to a valid C string.
unsafe fn message(text: *const c_char) -> String {
    // SAFETY: The caller guarantees that `text` is a C string.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}
