//! A reader of protobuf's wire format (<https://protobuf.dev/programming-guides/encoding/>) that does not allocate.

/// One field of an encoded message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    /// The number of the field in its message type.
    pub number: u64,
    /// The content of a length-delimited field; `None` for the number types.
    pub bytes: Option<&'a [u8]>,
    /// The value of a varint field; `None` for other types.
    pub value: Option<u64>,
}

/// The bytes are not valid protobuf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Iterates over the fields of an encoded message in wire order. Stops after the first error.
#[derive(Clone, Debug)]
pub struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Starts at the first field.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    #[inline]
    fn varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first().ok_or(Malformed)?;
            // The tenth byte has room for one bit.
            if shift == 63 && byte > 1 {
                return Err(Malformed);
            }
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Malformed)
    }

    #[inline]
    fn take(&mut self, count: u64) -> Result<&'a [u8], Malformed> {
        let count = usize::try_from(count).map_err(|_| Malformed)?;
        self.0.split_off(..count).ok_or(Malformed)
    }

    #[inline]
    fn field(&mut self) -> Result<Field<'a>, Malformed> {
        let key = self.varint()?;
        let number = key >> 3;
        if number == 0 || key > u64::from(u32::MAX) {
            return Err(Malformed);
        }
        let (bytes, value) = match key & 7 {
            0 => (None, Some(self.varint()?)),
            1 => self.take(8).map(|_| (None, None))?,
            2 => {
                let length = self.varint()?;
                (Some(self.take(length)?), None)
            }
            5 => self.take(4).map(|_| (None, None))?,
            // Groups (wire types 3 and 4) were deprecated before this protocol existed, so no client sends them.
            _ => return Err(Malformed),
        };
        Ok(Field { number, bytes, value })
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<Field<'a>, Malformed>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.field();
        if field.is_err() {
            self.0 = &[];
        }
        Some(field)
    }
}
