//! The attribute [`macro@boxed`]. Use it through `infinicache-host`.
//!
//! The macros of `async-trait` and `async-recursion` give each argument a lifetime of its own, with a `where` clause.
//! The compiler caches proofs by these clauses, so for each such function it proves again that all types of the leader
//! are `Send`. That takes about a second. This macro uses one lifetime, which needs no clause.
#![forbid(unsafe_code)]

use proc_macro::TokenStream;
use quote::{ToTokens, quote};
use syn::{
    Error, ItemFn, Lifetime, ReceiverKind, ReturnType, Signature, TypeFnPtr, TypeReference,
    parse_macro_input, parse_quote, visit_mut::VisitMut,
};

/// Makes an `async fn` return a boxed future, which costs one allocation for each call.
///
/// The body of a plain `async fn` is compiled again in each crate that awaits it, with all that it awaits
/// in turn. A boxed one is compiled only in its own crate, unless it is generic. Arguments that the body
/// does not use are dropped at the call. If the function names a lifetime, all arguments are borrowed for that.
///
/// ```
/// use std::task::{Context, Poll, Waker};
///
/// #[infinicache_boxed::boxed]
/// async fn append(words: &mut Vec<String>, word: Option<&str>) -> usize {
///     words.extend(word.map(String::from));
///     words.len()
/// }
///
/// let mut words = vec![String::from("one")];
/// drop(append(&mut words, Some("never polled")));
/// let poll = append(&mut words, Some("two")).as_mut().poll(&mut Context::from_waker(Waker::noop()));
/// assert_eq!(poll, Poll::Ready(2));
/// ```
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    if function.sig.asyncness.take().is_none() {
        let error = Error::new_spanned(&function.sig, "#[boxed] requires an async fn");
        return error.to_compile_error().into();
    }
    let lifetime = unify_lifetimes(&mut function.sig);
    let output = match &function.sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => output.to_token_stream(),
    };
    function.sig.output = parse_quote! {
        -> ::core::pin::Pin<Box<dyn ::core::future::Future<Output = #output> + Send + #lifetime>>
    };
    let body = &function.block;
    let braces = body.brace_token;
    *function.block = parse_quote!({ Box::pin(async move #body) });
    // Errors and lints then point at the function, and not at the attribute.
    function.block.brace_token = braces;
    function.into_token_stream().into()
}

/// Makes all arguments outlive one lifetime, and returns that. It is `'static` if they borrow nothing.
fn unify_lifetimes(signature: &mut Signature) -> Lifetime {
    let named = signature.generics.lifetimes().next();
    let named = named.map(|parameter| parameter.lifetime.clone());
    let mut unifier = Unifier {
        lifetime: named.clone().unwrap_or_else(|| parse_quote!('boxed)),
        is_used: named.is_some(),
    };
    for argument in &mut signature.inputs {
        unifier.visit_fn_arg_mut(argument);
    }
    for parameter in signature.generics.type_params_mut() {
        let lifetime = unifier.lifetime();
        parameter.bounds.push(parse_quote!(#lifetime));
    }
    if !unifier.is_used {
        return parse_quote!('static);
    }
    let lifetime = unifier.lifetime;
    if named.is_none() {
        signature.generics.params.insert(0, parse_quote!(#lifetime));
    }
    lifetime
}

/// A visitor that names the elided lifetimes of arguments.
struct Unifier {
    lifetime: Lifetime,
    is_used: bool,
}

impl Unifier {
    fn lifetime(&mut self) -> Lifetime {
        self.is_used = true;
        self.lifetime.clone()
    }
}

impl VisitMut for Unifier {
    fn visit_receiver_kind_mut(&mut self, receiver: &mut ReceiverKind) {
        if let ReceiverKind::Reference(_, lifetime @ None, _) = receiver {
            *lifetime = Some(self.lifetime());
        }
    }

    // What a reference points to outlives it, so the lifetimes within need no name. Behind `&mut`, they could not
    // be shortened either.
    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        if reference.lifetime.is_none() {
            reference.lifetime = Some(self.lifetime());
        }
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.lifetime();
        }
    }

    // Its elided lifetimes are those of each call.
    fn visit_type_fn_ptr_mut(&mut self, _: &mut TypeFnPtr) {}
}
