//! Parses the lists of `--peers` and `--advertise`. Their names are resolved later, and again after each
//! failure, so a malformed one would look like a DNS outage forever.

const EXPECTED: &str = "expected HOST:PORT, with commas between several";

/// Checks the syntax of `HOST:PORT,HOST:PORT,...`, and returns it without spaces around the commas.
pub(crate) fn parse(text: &str) -> Result<String, &'static str> {
    let is_valid = |address: &str| {
        address.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty() && !host.contains([' ', '\t', ';', '/']) && port.parse::<u16>().is_ok()
        })
    };
    let addresses = Vec::from_iter(text.split(',').map(str::trim));
    let are_valid = addresses.iter().all(|it| it.is_empty() || is_valid(it));
    are_valid.then(|| addresses.join(",")).ok_or(EXPECTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_needs_a_port_and_a_comma() {
        assert_eq!(parse("a:1, [::1]:2").as_deref(), Ok("a:1,[::1]:2"));
        for text in ["a", "a:1,b", "a:1 b:2", "a:1;b:2", "http://a:1", ":1"] {
            assert_eq!(parse(text), Err(EXPECTED), "{text}");
        }
    }
}
