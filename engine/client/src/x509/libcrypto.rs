//! Lets OpenSSL validate one chain (RFC 5280, section 6), and collects the errors that it finds.
//!
//! OpenSSL gets the whole chain, because its own search misses some that Go finds. It tries only
//! one of several issuers with the same name, insists on key identifiers, and takes a certificate
//! with the subject of its issuer for self-signed. The `openssl` crate has no safe form of the
//! callback that this needs.

use foreign_types::{ForeignType, ForeignTypeRef};
use openssl::asn1::Asn1Object;
use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::{X509CheckFlags, X509VerifyFlags, X509VerifyParam};
use openssl::x509::{X509, X509StoreContext, X509StoreContextRef, X509VerifyResult};
use openssl_sys as ffi;
use std::collections::BTreeMap;
use std::ffi::{c_int, c_void};
use std::mem::ManuallyDrop;
use std::sync::{Mutex, PoisonError};

/// How many parsed issuers are kept, and up to which size.
const ISSUERS_MAX: usize = 256;
const ISSUER_BYTES_MAX: usize = 4 << 10;
const ANY_POLICY: &str = "2.5.29.32.0";
/// The index of a context's extra data that OpenSSL reserves for the application.
const APPLICATION_DATA: c_int = 0;

unsafe extern "C" {
    fn X509_STORE_CTX_set_verify_cb(
        context: *mut ffi::X509_STORE_CTX,
        callback: unsafe extern "C" fn(c_int, *mut ffi::X509_STORE_CTX) -> c_int,
    );
    fn X509_STORE_CTX_set_ex_data(
        context: *mut ffi::X509_STORE_CTX,
        index: c_int,
        data: *mut c_void,
    ) -> c_int;
    fn X509_STORE_CTX_set0_verified_chain(
        context: *mut ffi::X509_STORE_CTX,
        chain: *mut ffi::stack_st_X509,
    );
    fn X509_VERIFY_PARAM_add0_policy(
        parameters: *mut ffi::X509_VERIFY_PARAM,
        policy: *mut ffi::ASN1_OBJECT,
    ) -> c_int;
}

/// An error that OpenSSL found in the certificate `depth` steps above the server's own.
#[derive(Debug, Clone, Copy)]
pub(super) struct VerifyError {
    pub(super) depth: usize,
    pub(super) error: X509VerifyResult,
}

/// The result of OpenSSL's validation of a chain.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) errors: Vec<VerifyError>,
    /// Whether all checks were made. A wrong signature ends them.
    pub(super) is_complete: bool,
}

/// The state of the callback.
struct Validation {
    /// The chain, until OpenSSL has it.
    chain: Option<Stack<X509>>,
    /// How many certificates have yet to pass the check of signatures, which begins at the top.
    unchecked: usize,
    errors: Vec<VerifyError>,
}

/// Parses an issuer's certificate and caches it for all its servers, because in OpenSSL 3.0 parsing
/// takes longer than a handshake.
pub(super) fn parse_issuer(der: &[u8]) -> Result<X509, ErrorStack> {
    static PARSED: Mutex<BTreeMap<Box<[u8]>, X509>> = Mutex::new(BTreeMap::new());
    let lock = || PARSED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = lock().get(der) {
        return Ok(known.clone());
    }
    let issuer = X509::from_der(der)?;
    if der.len() <= ISSUER_BYTES_MAX {
        let mut parsed = lock();
        if parsed.len() == ISSUERS_MAX {
            parsed.pop_first();
        }
        parsed.insert(der.into(), issuer.clone());
    }
    Ok(issuer)
}

/// Validates all but the dates of `chain`, which leads from the server's certificate to a trusted
/// one.
pub(super) fn validate(chain: &[&X509]) -> Result<Report, ErrorStack> {
    let mut stack = Stack::new()?;
    for &certificate in chain {
        stack.push(certificate.clone())?;
    }
    let mut validation = Validation {
        chain: Some(stack),
        unchecked: chain.len(),
        errors: Vec::new(),
    };
    let store = empty_store()?;
    let others = Stack::new()?;
    let has_ended = X509StoreContext::new()?.init(&store, chain[0], &others, |context| {
        let state = (&raw mut validation).cast();
        // SAFETY: the context is initialised. It calls back only within `verify_cert`, during which
        // `validation` lives and nothing else uses it.
        unsafe {
            if X509_STORE_CTX_set_ex_data(context.as_ptr(), APPLICATION_DATA, state) != 1 {
                return Err(ErrorStack::get());
            }
            X509_STORE_CTX_set_verify_cb(context.as_ptr(), on_step);
        }
        context.verify_cert()
    })?;
    // A failed check leaves entries in the thread's queue of errors.
    drop(ErrorStack::get());
    Ok(Report {
        is_complete: has_ended && validation.unchecked == 0,
        errors: validation.errors,
    })
}

/// A store that holds only the settings, so that OpenSSL's search for an issuer fails at once.
fn empty_store() -> Result<X509Store, ErrorStack> {
    use X509VerifyFlags as Flags;
    let mut parameters = X509VerifyParam::new()?;
    parameters.set_flags(Flags::PARTIAL_CHAIN | Flags::POLICY_CHECK | Flags::NO_CHECK_TIME)?;
    // The common name identifies no server, so name constraints do not apply to it.
    parameters.set_hostflags(X509CheckFlags::NEVER_CHECK_SUBJECT);
    let policy = Asn1Object::from_str(ANY_POLICY)?;
    // SAFETY: both pointers are valid. On success the parameters own the policy.
    match unsafe { X509_VERIFY_PARAM_add0_policy(parameters.as_ptr(), policy.as_ptr()) } {
        1 => std::mem::forget(policy),
        _ => return Err(ErrorStack::get()),
    }
    let mut store = X509StoreBuilder::new()?;
    store.set_param(&parameters)?;
    Ok(store.build())
}

/// Is called for each fault, and for each certificate whose signature has been checked. Returns
/// whether to go on.
///
/// # Safety
/// `raw` must be the context of a running [`validate`].
unsafe extern "C" fn on_step(is_ok: c_int, raw: *mut ffi::X509_STORE_CTX) -> c_int {
    // SAFETY: the context is valid, and `validate` has lent it the state for this call.
    let (context, validation) = unsafe {
        let state = ffi::X509_STORE_CTX_get_ex_data(raw, APPLICATION_DATA).cast::<Validation>();
        (X509StoreContextRef::from_ptr(raw), &mut *state)
    };
    let depth = context.error_depth() as usize;
    let error = context.error();
    if is_ok != 0 {
        if validation.unchecked == depth + 1 {
            validation.unchecked = depth;
        }
        return 1;
    }
    if let ffi::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
    | ffi::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT = error.as_raw()
        && let Some(chain) = validation.chain.take()
    {
        // SAFETY: the context takes over the stack and frees its former one. That held only the
        // server's certificate, which is in the new one too.
        unsafe { X509_STORE_CTX_set0_verified_chain(raw, ManuallyDrop::new(chain).as_ptr()) };
        return 1;
    }
    validation.errors.push(VerifyError { depth, error });
    // Stop at a bad signature, so that no key is used that only the server vouches for.
    c_int::from(!matches!(
        error.as_raw(),
        ffi::X509_V_ERR_CERT_SIGNATURE_FAILURE | ffi::X509_V_ERR_UNABLE_TO_DECODE_ISSUER_PUBLIC_KEY
    ))
}
