//! The lines of a mark and a number that begin what is sent, either way.

use bytes::BufMut;

/// Appends the head of what has so many bytes or elements.
pub(super) fn head(out: &mut impl BufMut, mark: u8, number: u64) {
    line(out, [mark], number);
}

/// Appends an integer.
pub(super) fn integer(out: &mut impl BufMut, number: i64) {
    if number < 0 {
        line(out, *b":-", number.unsigned_abs());
    } else {
        line(out, *b":", number.unsigned_abs());
    }
}

/// A load generator writes more of these than of anything else.
fn line<const MARKS: usize>(out: &mut impl BufMut, marks: [u8; MARKS], mut number: u64) {
    // Room for the longest, which is filled from its end.
    let mut line = *b":-18446744073709551615\r\n";
    let mut at = line.len() - 2;
    loop {
        at -= 1;
        line[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            break;
        }
    }
    line[at - MARKS..at].copy_from_slice(&marks);
    out.put_slice(&line[at - MARKS..]);
}
