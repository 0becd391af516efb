//! Reads names as numbers, so that they can be subtracted and added.
//!
//! Each character is a digit, whose base is the alphabet seen at its position. The fields of a date are one digit each,
//! so that month 12 is followed by the next year.

use std::ops::RangeInclusive;

/// A position with this many letters is taken for part of a hash or a word.
const RICH_LETTERS_MIN: usize = 5;
/// The fields that may follow a year: month, day, hour, minute and second.
const DATE_FIELDS: [RangeInclusive<i64>; 5] = [1..=12, 1..=31, 0..=23, 0..=59, 0..=59];

enum Digit {
    /// One character of a sorted alphabet, which is not empty.
    Character(Vec<char>),
    /// Two decimal characters.
    DateField(RangeInclusive<i64>),
}

/// A number system for the beginnings of names.
pub(super) struct Numerals(Vec<Digit>);

impl Numerals {
    /// Learns from the first `width` characters of each sample.
    pub(super) fn learn(samples: &[&str], width: usize) -> Self {
        let samples: Vec<Vec<char>> = samples.iter().map(|name| name.chars().take(width).collect()).collect();
        let mut fields = date_fields(&samples).into_iter().zip(DATE_FIELDS).peekable();
        let mut alphabets = alphabets(&samples).into_iter().enumerate();
        let mut digits = Vec::new();
        while let Some((position, alphabet)) = alphabets.next() {
            digits.push(match fields.next_if(|(start, _)| *start == position) {
                Some((_, values)) => {
                    alphabets.next();
                    Digit::DateField(values)
                }
                None => Digit::Character(alphabet),
            });
        }
        Self(digits)
    }

    /// The difference of each digit.
    pub(super) fn difference(&self, from: &str, to: &str) -> Vec<i64> {
        self.values(to).into_iter().zip(self.values(from)).map(|(to, from)| to - from).collect()
    }

    /// Adds a difference to a name `times` times. Returns `None` on overflow.
    pub(super) fn add(&self, name: &str, difference: &[i64], times: usize) -> Option<String> {
        let mut reversed = Vec::new();
        let mut carry = 0;
        for ((value, difference), digit) in self.values(name).into_iter().zip(difference).zip(&self.0).rev() {
            let sum = value + difference * times as i64 + carry;
            let base = match digit {
                Digit::Character(alphabet) => alphabet.len() as i64,
                Digit::DateField(values) => values.end() - values.start() + 1,
            };
            let value = sum.rem_euclid(base);
            match digit {
                Digit::Character(alphabet) => reversed.push(alphabet[value as usize]),
                Digit::DateField(values) => reversed.extend(format!("{:02}", values.start() + value).chars().rev()),
            }
            carry = sum.div_euclid(base);
        }
        (carry == 0).then(|| reversed.into_iter().rev().collect())
    }

    fn values(&self, name: &str) -> Vec<i64> {
        let mut characters = name.chars();
        let mut next = || characters.next().unwrap_or('\0');
        let value = |digit: &Digit| match digit {
            Digit::Character(alphabet) => {
                let (Ok(index) | Err(index)) = alphabet.binary_search(&next());
                index.min(alphabet.len() - 1) as i64
            }
            Digit::DateField(values) => decimal(&[next(), next()]).map_or(0, |value| value - values.start()),
        };
        self.0.iter().map(value).collect()
    }
}

/// The characters that may occur at each position.
fn alphabets(samples: &[Vec<char>]) -> Vec<Vec<char>> {
    let mut alphabets = vec![Vec::new(); samples.iter().map(Vec::len).max().unwrap_or(0)];
    for sample in samples {
        for (alphabet, character) in alphabets.iter_mut().zip(sample) {
            if let Err(index) = alphabet.binary_search(character) {
                alphabet.insert(index, *character);
            }
        }
    }
    // The leading characters of a hash have hardly changed yet, but will run through the alphabet of the next one.
    let mut rich = Vec::new();
    for alphabet in alphabets.iter_mut().rev() {
        if alphabet.iter().all(|character| rich.contains(character)) {
            alphabet.clone_from(&rich);
        } else if alphabet.iter().any(char::is_ascii_digit) {
            alphabet.extend('0'..='9');
            alphabet.sort_unstable();
            alphabet.dedup();
        }
        rich = alphabet.iter().copied().filter(|character| !character.is_ascii_punctuation()).collect();
        if rich.iter().filter(|character| character.is_alphabetic()).count() < RICH_LETTERS_MIN {
            rich.clear();
        }
    }
    alphabets
}

/// The positions of the [`DATE_FIELDS`] that all samples have after a year.
fn date_fields(samples: &[Vec<char>]) -> Vec<usize> {
    let Some(last) = samples.last() else { return Vec::new() };
    let all_have = |start: usize, width: usize, values: &RangeInclusive<i64>| {
        let value = |sample: &Vec<char>| decimal(sample.get(start..start + width)?);
        samples.iter().all(|sample| value(sample).is_some_and(|value| values.contains(&value)))
    };
    let begins_number = |start: usize| start == 0 || !last[start - 1].is_ascii_digit();
    let year = (0..last.len()).find(|&start| begins_number(start) && all_have(start, 4, &(1970..=2099)));
    let Some(mut end) = year.map(|start| start + 4) else { return Vec::new() };
    let field = |values: &RangeInclusive<i64>| {
        let start = (end..last.len()).find(|&position| last[position].is_ascii_digit())?;
        // A longer number after a separator is a counter, such as that of `part-00001`, unless it is `HHMMSS`.
        let width = last[start..].iter().take_while(|character| character.is_ascii_digit()).count();
        let is_field = start == end || width == 2 || last[start - 1] == 'T';
        end = start + 2;
        (is_field && all_have(start, 2, values)).then_some(start)
    };
    DATE_FIELDS.iter().map_while(field).collect()
}

fn decimal(characters: &[char]) -> Option<i64> {
    characters.iter().try_fold(0, |value, character| Some(value * 10 + i64::from(character.to_digit(10)?)))
}
