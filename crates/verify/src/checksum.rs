//! PostgreSQL's page checksum, with the constants of `checksum_impl.h`.

const LANES: usize = 32;
const PRIME: u32 = 16_777_619;
#[rustfmt::skip]
const SEEDS: [u32; LANES] = [
    0x5B1F_36E9, 0xB852_5960, 0x02AB_50AA, 0x1DE6_6D2A, 0x79FF_467A, 0x9BB9_F8A3, 0x217E_7CD2, 0x83E1_3D2C,
    0xF8D4_474F, 0xE39E_B970, 0x42C6_AE16, 0x9932_16FA, 0x7B09_3B5D, 0x98DA_FF3C, 0xF718_902A, 0x0B1C_9CDB,
    0xE58F_764B, 0x1876_36BC, 0x5D7B_3BB1, 0xE73D_E7DE, 0x92BE_C979, 0xCCA6_C0B2, 0x304A_0979, 0x85AA_43D4,
    0x7831_25BB, 0x6CA8_EAA2, 0xE407_EAC6, 0x4B5C_FC3E, 0x9FBF_8C76, 0x15CA_20BE, 0xF2CA_9FD3, 0x959B_D756,
];

/// The checksum of `page`, whose own checksum field must be zero. `block` counts from the start of the relation.
pub(crate) fn of(page: &[u8], block: u32) -> u16 {
    const PADDING: [[u8; LANES * 4]; 2] = [[0; LANES * 4]; 2];
    let mut lanes = SEEDS;
    for rows in [page.as_chunks().0, &PADDING] {
        for row in rows {
            for (lane, word) in lanes.iter_mut().zip(row.as_chunks().0) {
                let mixed = *lane ^ u32::from_ne_bytes(*word);
                *lane = mixed.wrapping_mul(PRIME) ^ (mixed >> 17);
            }
        }
    }
    let folded = lanes.into_iter().fold(block, |all, lane| all ^ lane);
    u16::try_from(folded % 65_535 + 1).unwrap_or_default()
}
