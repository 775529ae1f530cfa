//! REDUCE: a matrix that maps the vectors of clients to fewer dimensions.
//!
//! Redis 8.8 takes the first rows of a Hadamard matrix, which need not be stored. A restored set may have any other matrix, with a record for each row.

use super::elements::Elements;
use super::embedding::floats;
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;

/// Each VADD takes a step for each number of the matrix, and a dump holds them all.
pub(super) const MATRIX_NUMBERS_MAX: usize = 1 << 23;

/// The rows that are summed side by side. A power of two.
const LANES: usize = 16;

fn sign(row: usize, column: usize) -> f32 {
    if (row & column).count_ones().is_multiple_of(2) { 1.0 } else { -1.0 }
}

fn scale(input_dim: usize) -> f32 {
    (input_dim as f64).sqrt().recip() as f32
}

fn hadamard(dim: usize, input_dim: usize) -> impl Iterator<Item = f32> {
    let scale = scale(input_dim);
    (0..dim).flat_map(move |row| (0..input_dim).map(move |column| sign(row, column) * scale))
}

fn is_stored(elements: &Elements<'_>) -> Result<bool, Stop> {
    Ok(elements.find(Table::Projection, 0)?.is_some())
}

/// Reduces a vector that has the input dimension of the set.
pub(super) fn project(elements: &Elements<'_>, input: &[f32]) -> Result<Vec<f32>, Stop> {
    let dim = elements.settings.dim;
    if is_stored(elements)? {
        let product =
            |row| Ok(floats(&elements.get(Table::Projection, row)?).zip(input).fold(0.0, |sum, (a, b)| sum + a * b));
        return (0..dim as u32).map(product).collect();
    }
    elements.spend(dim * input.len() / 4)?;
    let signs: [[f32; LANES]; LANES] = std::array::from_fn(|column| std::array::from_fn(|row| sign(row, column)));
    let (mut output, scale) = (Vec::new(), scale(input.len()));
    for first_row in (0..dim).step_by(LANES) {
        let mut sums = [0.0; LANES];
        for (column, number) in input.iter().enumerate() {
            let term = number * scale * sign(first_row, column);
            for (sum, sign) in sums.iter_mut().zip(signs[column % LANES]) {
                *sum += term * sign;
            }
        }
        output.extend(sums);
    }
    output.truncate(dim);
    Ok(output)
}

/// The matrix, row by row; none without REDUCE.
pub(super) fn matrix(elements: &Elements<'_>) -> Result<Option<Vec<f32>>, Stop> {
    let (dim, Some(input_dim)) = (elements.settings.dim, elements.settings.input_dim) else { return Ok(None) };
    elements.spend(4 * dim * input_dim)?;
    if !is_stored(elements)? {
        return Ok(Some(hadamard(dim, input_dim).collect()));
    }
    let mut matrix = Vec::new();
    for row in 0..dim as u32 {
        matrix.extend(floats(&elements.get(Table::Projection, row)?));
    }
    Ok(Some(matrix))
}

/// Gives a new set its matrix. False if that does not fit the set.
pub(super) fn set_matrix(elements: &mut Elements<'_>, matrix: &[f32]) -> bool {
    let (dim, Some(input_dim)) = (elements.settings.dim, elements.settings.input_dim) else { return false };
    let fits = matrix.len() == dim * input_dim && matrix.iter().all(|number| number.is_finite());
    if fits && !hadamard(dim, input_dim).eq(matrix.iter().copied()) {
        for (row, numbers) in (0..).zip(matrix.chunks(input_dim)) {
            elements.put(
                Table::Projection,
                row,
                &[&Vec::from_iter(numbers.iter().flat_map(|number| number.to_le_bytes()))],
            );
        }
    }
    fits
}
