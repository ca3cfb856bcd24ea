namespace Skein.Core.Erasure;

/// <summary>
/// A Reed–Solomon erasure code over GF(2^8): it adds parity blocks to k data blocks so that any k blocks can reconstruct the rest.
/// Systematic, with a Cauchy matrix (Blömer et al. 1995, "An XOR-based erasure-resilient coding scheme", section 4), and vectorized (Plank,
/// Greenan and Miller 2013, "Screaming fast Galois field arithmetic"). Immutable.
/// </summary>
/// <remarks>
/// Each block is a linear combination of others: <see cref="Factors"/> returns the coefficients, and <see cref="Add"/> accumulates the
/// terms in any order. The first data block has coefficient 1 in every parity block, and all coefficients of the first parity block are 1,
/// so the parity of a single block is a copy.
/// </remarks>
internal sealed class ReedSolomon
{
    private readonly byte[,] parity;

    /// <summary>Creates a code with the given numbers of data and parity blocks.</summary>
    /// <param name="dataBlocks">Blocks of data, 1 or more.</param>
    /// <param name="parityBlocks">Blocks of parity, 0 or more: how many blocks may be lost. Together at most 256.</param>
    public ReedSolomon(int dataBlocks, int parityBlocks)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(dataBlocks, 1);
        ArgumentOutOfRangeException.ThrowIfNegative(parityBlocks);
        ArgumentOutOfRangeException.ThrowIfGreaterThan((long)dataBlocks + parityBlocks, 256, nameof(parityBlocks));
        DataBlocks = dataBlocks;
        parity = new byte[parityBlocks, dataBlocks];
        for (int row = 0; row < parityBlocks; row++)
        {
            // 1 / (x + y) for different x and y; rows and columns may be multiplied by anything but 0.
            for (int column = 0; column < dataBlocks; column++)
            {
                parity[row, column] = GaloisField.Divide(
                    GaloisField.Multiply((byte)(dataBlocks ^ column), (byte)(dataBlocks + row)),
                    GaloisField.Multiply((byte)((dataBlocks + row) ^ column), (byte)dataBlocks));
            }
        }
    }

    /// <summary>The number of data blocks, which is also the index of the first parity block.</summary>
    public int DataBlocks { get; }

    /// <summary>Returns the coefficients that reconstruct <paramref name="block"/> from the blocks in <paramref name="from"/>.</summary>
    /// <param name="block">The block that is wanted: of data from 0, of parity from <see cref="DataBlocks"/>.</param>
    /// <param name="from">The indices of the available blocks: as many distinct blocks as there are data blocks.</param>
    public byte[] Factors(int block, ReadOnlySpan<int> from)
    {
        if (from.Length != DataBlocks || from.ToArray().Distinct().Count() != DataBlocks)
        {
            throw new ArgumentException(
                $"reconstructing a block needs {DataBlocks} distinct source blocks, but got "
                + $"[{string.Join(", ", from.ToArray())}]", nameof(from));
        }

        // Gauss and Jordan's elimination: an equation for each block of data, with the factors as the unknowns.
        var equations = new byte[DataBlocks][];
        for (int data = 0; data < DataBlocks; data++)
        {
            equations[data] = new byte[DataBlocks + 1];
            for (int unknown = 0; unknown < DataBlocks; unknown++) equations[data][unknown] = PartIn(from[unknown], data);
            equations[data][DataBlocks] = PartIn(block, data);
        }

        for (int unknown = 0; unknown < DataBlocks; unknown++)
        {
            int pivot = Array.FindIndex(equations, unknown, equation => equation[unknown] != 0);
            (equations[unknown], equations[pivot]) = (equations[pivot], equations[unknown]);
            byte[] solved = equations[unknown];
            byte scale = GaloisField.Divide(1, solved[unknown]);
            for (int i = unknown; i <= DataBlocks; i++) solved[i] = GaloisField.Multiply(solved[i], scale);
            foreach (byte[] equation in equations)
            {
                if (equation != solved && equation[unknown] is not 0 and byte factor) GaloisField.AddProduct(equation, solved, factor);
            }
        }

        return [.. equations.Select(equation => equation[DataBlocks])];
    }

    /// <summary>
    /// Adds a block, multiplied by its coefficient in GF(2^8), to a sum that starts at zero. Call it once per source block to compute a
    /// parity block or reconstruct a lost one.
    /// </summary>
    /// <param name="sum">At least as long as the block: a shorter block counts as if zeros followed.</param>
    /// <param name="block">The block, or the same part of it as of the sum.</param>
    /// <param name="factor">The block's, from <see cref="Factors"/>.</param>
    public static void Add(Span<byte> sum, ReadOnlySpan<byte> block, byte factor) => GaloisField.AddProduct(sum, block, factor);

    /// <summary>The factor that a block of data has in any block.</summary>
    private byte PartIn(int block, int data)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(block);
        ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(block, DataBlocks + parity.GetLength(0));
        return block >= DataBlocks ? parity[block - DataBlocks, data] : block == data ? (byte)1 : (byte)0;
    }
}
