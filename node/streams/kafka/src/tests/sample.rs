//! Values for tests: each number and text of a message is different.

use bytes::Bytes;
use stream::topics::TopicId;

/// The next number.
pub(crate) struct Numbers(pub(crate) i32);

impl Numbers {
    fn next(&mut self) -> i32 {
        self.0 += 1;
        self.0
    }
}

pub(crate) trait Sample {
    fn sample(numbers: &mut Numbers) -> Self;
}

macro_rules! sample {
    ($($type:ty, $numbers:ident => $value:expr;)*) => {$(
        impl Sample for $type {
            fn sample($numbers: &mut Numbers) -> Self {
                $value
            }
        }
    )*};
}

sample! {
    bool, numbers => numbers.next() > 0;
    i8, numbers => (numbers.next() % 100) as i8 + 1;
    i16, numbers => numbers.next() as i16;
    i32, numbers => numbers.next();
    i64, numbers => i64::from(numbers.next());
    TopicId, numbers => TopicId::new("a", numbers.next() as u64);
    String, numbers => format!("text{}", numbers.next());
    Bytes, numbers => Bytes::from(format!("bytes{}", numbers.next()));
}

impl<T: Sample> Sample for Option<T> {
    fn sample(numbers: &mut Numbers) -> Self {
        Some(T::sample(numbers))
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(numbers: &mut Numbers) -> Self {
        vec![T::sample(numbers), T::sample(numbers)]
    }
}
