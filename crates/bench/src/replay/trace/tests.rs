use std::io;

use proptest::prelude::*;

use super::*;

const LIMITS: TraceLimits = TraceLimits {
    requests: 1000,
    largest: 1 << 20,
};

fn read(text: impl AsRef<[u8]>) -> Result<Trace, TraceError> {
    Trace::read(text.as_ref(), LIMITS)
}

fn with_head(lines: &str) -> String {
    format!("timestamp_ms,op,key,bytes\n{lines}")
}

fn entry(at: u64, operation: Operation, key: u32, bytes: u64) -> Entry {
    Entry {
        at: Duration::from_millis(at),
        operation,
        key,
        bytes,
    }
}

#[test]
fn times_are_relative_to_the_first_request() {
    let lines = "500,GET,a,10\r\n500,put,b,20\n\n700,DELETE,a,0\n701,Get,b,99999999";
    let trace = read(with_head(lines)).unwrap();
    assert_eq!(
        trace.entries,
        [
            entry(0, Operation::Get, 0, 10),
            entry(0, Operation::Set, 1, 20),
            entry(200, Operation::Delete, 0, 0),
            entry(201, Operation::Get, 1, 1 << 20),
        ]
    );
    assert_eq!((trace.keys, trace.cut), (2, 1));
    assert_eq!(
        (trace.span(), trace.largest()),
        (Duration::from_millis(201), 1 << 20)
    );
}

#[test]
fn every_dialect_gives_the_same_trace() {
    let expected = [
        entry(0, Operation::Set, 0, 100_000),
        entry(7, Operation::Get, 0, 10),
    ];
    for text in [
        "\u{FEFF}timestamp_ms,op,key,bytes\r\n0,SET,a,100000\r\n7,GET,\"a\",10\r\n",
        "timestamp_ms,op,key,bytes\r0,SET,a,100000\r\r7,GET,a,10",
        "\"\",\"timestamp_ms\",\"op\",\"key\",\"bytes\"\n\"1\",0,\"SET\",\"a,b\",1e+05\n\"2\",7,\"GET\",\"a,b\",10",
        "sep=;\nTimestamp MS;Op;Key;Bytes;;\n0;SET;a,b;100000;;\n;;;;;\n7;GET;a,b;10.0;;",
        "key\tnote\tbytes\top\ttimestamp_ms\n#a\t\"two\nlines\"\t100 K\tset\t0\n# note\n#a\t\t10\tget\t7",
        "timestamp_ms, op, key, bytes\n0, SET, a  , 100000\n7, \"GET\", \"a\", 10",
        "# a, trace\n\ntimestamp_ms|op|key|bytes # columns\n0|SET|a #b|100000 # x|y\n#3|GET|c|1\n7|GET|a #b|10",
    ] {
        let utf16 = format!("\u{FEFF}{}", text.trim_start_matches('\u{FEFF}'));
        let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let trace = read(bytes).unwrap_or_else(|error| panic!("{text:?}: {error}"));
            assert_eq!(trace.entries, expected, "{text:?}");
        }
    }
}

#[test]
fn spaces_and_inner_quotes_distinguish_keys() {
    let trace = read(with_head(
        "0,GET,a,1\n0,GET, a,1\n0,GET,a\"b,1\n0,GET,\"a\"\"b\",1",
    ))
    .unwrap();
    assert_eq!(trace.keys, 3);
}

#[test]
fn line_numbers_count_every_physical_line() {
    let text = "title\r\rtimestamp_ms,op,key,bytes\r0,GET,\"a\rb\",1\r\r\r1,GET,a,x";
    assert!(matches!(read(text), Err(TraceError::Line { line: 8, .. })));
}

#[test]
fn skipped_operations_are_counted() {
    let trace = read(with_head("0,HEAD,a,1\n1,COPY,b,1\n2,HEAD,a,1\n3,GET,a,1\n")).unwrap();
    assert_eq!(
        trace.others.into_iter().collect::<Vec<_>>(),
        [("COPY".into(), 1), ("HEAD".into(), 2)]
    );
    assert_eq!((trace.entries.len(), trace.keys), (1, 1));
}

#[test]
fn error_names_the_first_invalid_line() {
    for (line, expected) in [
        ("x,GET,a,1", LineError::Timestamp),
        ("#N/A,GET,a,1", LineError::Timestamp),
        ("-1,GET,a,1", LineError::Timestamp),
        ("+7,GET,a,1", LineError::Timestamp),
        ("5.5,GET,a,1", LineError::Timestamp),
        ("99999999999999999999,GET,a,1", LineError::Timestamp),
        (",GET,a,1", LineError::Timestamp),
        ("4,GET,a,1", LineError::Backwards),
        ("5,,a,1", LineError::Operation),
        ("5,G\0T,a,1", LineError::Operation),
        ("5,ABCDEFGHIJKLMNOPQ,a,1", LineError::Operation),
        ("5,GET,,1", LineError::Key),
        ("5,GET,a,", LineError::Bytes),
        ("5,GET,a,1.5", LineError::Bytes),
        ("5,GET,a", LineError::Fields),
        ("5,GET,a,1,2", LineError::Fields),
        ("5,GET,a,1.000", LineError::Bytes),
        ("5,GET,a,\"1,000\"", LineError::Bytes),
        ("5,GET,\"a\nb\",x", LineError::Bytes),
        ("5,GET,a,\"1\n6,GET,a,1", LineError::Quote),
    ] {
        let text = with_head(&format!("5,GET,a,1\n{line}\n"));
        match read(&text) {
            Err(TraceError::Line { line: 3, wrong }) => assert_eq!(wrong, expected, "{line}"),
            other => panic!("{line}: {other:?}"),
        }
    }
    let long_key = with_head(&format!("5,GET,{},1\n", "k".repeat(MAX_KEY_BYTES + 1)));
    assert!(matches!(
        read(long_key),
        Err(TraceError::Line {
            line: 2,
            wrong: LineError::Key
        })
    ));
}

#[test]
fn endless_line_is_rejected() {
    struct Endless;
    impl Read for Endless {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            buffer.fill(b'7');
            Ok(buffer.len())
        }
    }
    let head = with_head("");
    let endless = io::BufReader::new(head.as_bytes().chain(Endless));
    let error = Trace::read(endless, LIMITS).unwrap_err();
    assert!(
        matches!(
            error,
            TraceError::Line {
                line: 2,
                wrong: LineError::TooLong
            }
        ),
        "{error}"
    );
    assert!(matches!(
        Trace::read(io::BufReader::new(Endless), LIMITS),
        Err(TraceError::Header)
    ));
}

#[test]
fn reading_stops_at_the_request_limit() {
    let limits = TraceLimits {
        requests: 2,
        ..LIMITS
    };
    let text = with_head("0,GET,a,1\n1,GET,b,1\nnever read");
    assert_eq!(
        Trace::read(text.as_bytes(), limits).unwrap().entries.len(),
        2
    );
}

#[test]
fn missing_header_or_requests_is_an_error() {
    assert!(matches!(read(""), Err(TraceError::Header)));
    assert!(matches!(read("0,GET,a,1\n"), Err(TraceError::Header)));
    let twice = "timestamp_ms,op,key,key,bytes\n0,GET,a,b,1";
    assert!(matches!(read(twice), Err(TraceError::Header)));
    assert!(matches!(read(with_head("")), Err(TraceError::Empty)));
    assert!(matches!(
        read(with_head("0,HEAD,a,1")),
        Err(TraceError::Empty)
    ));
}

proptest! {
    #[test]
    fn arbitrary_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
        let head = with_head("").into_bytes();
        let _ = read(&bytes);
        let _ = read([head, bytes].concat());
    }

    #[test]
    fn generated_trace_round_trips(
        requests in prop::collection::vec((0_u64..1000, "[a-z]{1,3}", 0_u64..1 << 20), 1..100),
    ) {
        let mut now = 7;
        let mut text = with_head("");
        for (gap, key, bytes) in &requests {
            now += gap;
            text.push_str(&format!("{now},GET,{key},{bytes}\n"));
        }
        let trace = read(text).unwrap();
        prop_assert_eq!(trace.entries.len(), requests.len());
        let distinct: std::collections::HashSet<_> = requests.iter().map(|(_, key, _)| key).collect();
        prop_assert_eq!(trace.keys as usize, distinct.len());
        let gaps: u64 = requests[1..].iter().map(|(gap, ..)| gap).sum();
        prop_assert_eq!(trace.span(), Duration::from_millis(gaps));
    }
}
