//! CBOR without the mark and the version, for the keys and values of tables.

use super::*;

/// Encodes a value.
pub fn to_cbor(value: &impl Serialize) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    value.serialize(&mut Encoder::new(&mut bytes)).map_err(|error| CodecError::new(error.to_string()))?;
    Ok(bytes)
}

/// Decodes a value, within the limits for new values.
pub fn from_cbor<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let mut decoder = Decoder::new(bytes, None, DEPTH_MAX, MEMORY_MAX);
    let value = T::deserialize(&mut decoder).map_err(|error| CodecError::new(error.0))?;
    match decoder.left() {
        0 => Ok(value),
        left => Err(left_over(left)),
    }
}

/// Whether two encoded values differ at most in the order within their maps. Replicas decide by this, so it must never change.
pub fn is_same_cbor(mut one: &[u8], mut other: &[u8]) -> bool {
    one == other
        || one.len() == other.len()
            && sorted(&mut one, DEPTH_DECODED_MAX)
                .is_some_and(|one| Some(one) == sorted(&mut other, DEPTH_DECODED_MAX))
}

/// Takes one item off `input`, and returns it with sorted maps.
fn sorted(input: &mut &[u8], depth: u32) -> Option<Vec<u8>> {
    let (first, depth) = (*input.split_off_first()?, depth.checked_sub(1)?);
    let mut item = vec![first];
    if matches!(first, ARRAY | MAP) {
        let mut entries = Vec::new();
        while *input.first()? != END {
            match first {
                MAP => entries.push([sorted(input, depth)?, sorted(input, depth)?].concat()),
                _ => item.extend(sorted(input, depth)?),
            }
        }
        entries.sort_unstable();
        item.extend(entries.concat());
        item.push(*input.split_off_first()?);
        return Some(item);
    }
    let mut number = u64::from(first & 0x1f);
    if number >= 24 {
        let bytes = input.split_off(..1 << (number - 24))?;
        number = bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        item.extend(bytes);
    }
    match first & 0xe0 {
        BYTES | TEXT => item.extend(input.split_off(..usize::try_from(number).ok()?)?),
        TAG => item.extend(sorted(input, depth)?),
        _ => {}
    }
    Some(item)
}
