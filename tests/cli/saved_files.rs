//! Env, option and password files as people save them.
