//! Errors and panics, which become exceptions in Java.

use citius_client::{Error, Status, interruptible};
use core::any::Any;
use jni::errors::ErrorPolicy;
use jni::objects::{JClass, JString};
use jni::{Env, EnvUnowned, JavaVM, jni_sig, jni_str};

/// Why a call has failed. `Failures.Reason` in Java has the same order.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reason {
    Other,
    NotFound,
    AlreadyExists,
    NotADirectory,
    IsADirectory,
    NotEmpty,
    AccessDenied,
    EndOfFile,
    FileBusy,
    CrossMount,
    NoSpace,
    Unsupported,
    Unavailable,
}

/// A failed call.
#[derive(Debug)]
pub(super) struct Failure {
    reason: Reason,
    message: String,
}

impl Failure {
    pub(super) fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// The failure of a call that puts a file or directory at a path. A directory there is in the way, as a file would be.
pub(super) fn placing(error: Error) -> Failure {
    match error.status() {
        Status::IsADirectory => Failure::new(Reason::AlreadyExists, error.to_string()),
        _ => error.into(),
    }
}

/// The failure of a call that looks for a path. Nothing exists below a file, and `exists` expects to hear just that.
pub(super) fn finding(error: Error) -> Failure {
    match error.status() {
        Status::NotADirectory => Failure::new(Reason::NotFound, error.to_string()),
        _ => error.into(),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let reason = match error.status() {
            Status::NotFound => Reason::NotFound,
            Status::AlreadyExists => Reason::AlreadyExists,
            Status::NotADirectory => Reason::NotADirectory,
            Status::IsADirectory => Reason::IsADirectory,
            Status::NotEmpty => Reason::NotEmpty,
            Status::FileBusy => Reason::FileBusy,
            Status::CrossMount => Reason::CrossMount,
            Status::NoSpace => Reason::NoSpace,
            Status::Unsupported => Reason::Unsupported,
            Status::EscapesMount
            | Status::Unauthenticated
            | Status::PermissionDenied
            | Status::CapabilityForged
            | Status::CapabilityExpired => Reason::AccessDenied,
            _ if error.is_absence() => Reason::Unavailable,
            _ => Reason::Other,
        };
        Self::new(reason, error.to_string())
    }
}

/// The Java VM failed. It has thrown an exception already, or this describes a defect of this library.
impl From<jni::errors::Error> for Failure {
    fn from(error: jni::errors::Error) -> Self {
        Self::new(Reason::Other, format!("a call from Citius to Java failed: {error}"))
    }
}

/// Runs the body of a native method. An error or a panic becomes a pending exception, and the result a default value,
/// which Java never sees.
pub(super) fn call<'local, T: Default>(
    mut env: EnvUnowned<'local>,
    class: &JClass<'_>,
    body: impl FnOnce(&mut Env<'local>) -> Result<T, Failure>,
) -> T {
    env.with_env(|env| interruptible(should_give_up, || body(env))).resolve_with::<Throw, _>(|| class)
}

/// Asks Java whether the call that this thread waits for is still wanted.
fn should_give_up() -> bool {
    let ask = |env: &mut Env<'_>| {
        // Unlike a name that is passed to the call, this ignores the thread's class loader, which may have another copy
        // of the jar, as in Flink.
        let native = env.find_class(jni_str!("org/citius/Native"))?;
        env.call_static_method(&native, jni_str!("shouldGiveUp"), jni_sig!("()Z"), &[])?.z()
    };
    // After an error, an exception is pending, which Java gets when the call returns.
    JavaVM::singleton().and_then(|vm| vm.with_local_frame(1, ask)).unwrap_or(true)
}

/// Throws by calling `Native.fail`, so that Java's own loader finds the classes of the exceptions.
struct Throw;

impl<T: Default> ErrorPolicy<T, Failure> for Throw {
    type Captures<'env: 'method, 'method> = &'method JClass<'method>;

    fn on_error<'env: 'method, 'method>(
        env: &mut Env<'env>,
        class: &mut &'method JClass<'method>,
        failure: Failure,
    ) -> jni::errors::Result<T> {
        if !env.exception_check() {
            throw(env, class, failure.reason, &failure.message);
        }
        Ok(T::default())
    }

    fn on_panic<'env: 'method, 'method>(
        env: &mut Env<'env>,
        class: &mut &'method JClass<'method>,
        payload: Box<dyn Any + Send>,
    ) -> jni::errors::Result<T> {
        throw(env, class, Reason::Other, &Error::from_panic(&*payload).to_string());
        Ok(T::default())
    }
}

fn throw(env: &mut Env<'_>, class: &JClass<'_>, reason: Reason, message: &str) {
    let thrown = JString::from_str(env, message).and_then(|message| {
        let arguments = [(reason as i32).into(), (&message).into()];
        env.call_static_method(class, jni_str!("fail"), jni_sig!("(ILjava/lang/String;)V"), &arguments)
    });
    // The call always ends with an exception, which is the purpose.
    drop(thrown);
}
