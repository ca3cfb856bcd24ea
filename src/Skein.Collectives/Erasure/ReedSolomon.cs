namespace Skein.Collectives.Erasure;

/// <summary>
/// A Reed–Solomon code over GF(2^8): to some blocks of data it adds blocks of parity, so that as many of all of them as there are of data
/// give each of the others. Systematic, with a Cauchy matrix (Blömer et al. 1995, "An XOR-based erasure-resilient coding scheme",
/// section 4), and with vector instructions (Plank, Greenan and Miller 2013, "Screaming fast Galois field arithmetic"). Immutable.
/// </summary>
/// <remarks>
/// A block is a sum of others, each with a factor: <see cref="Factors"/> says which, and <see cref="Add"/> adds them up, in any order and
/// wherever they are. The first block of data has the factor 1 in all parity, and the first block of parity has no other factors. So parity
/// of a single block is a copy.
/// </remarks>
public sealed class ReedSolomon
{
    private readonly byte[,] parity;

    /// <summary>A code of so many blocks.</summary>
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

    /// <summary>The number of blocks of data, from which on blocks of parity are counted.</summary>
    public int DataBlocks { get; }

    /// <summary>Returns the factors of blocks whose sum is another one.</summary>
    /// <param name="block">The block that is wanted: of data from 0, of parity from <see cref="DataBlocks"/>.</param>
    /// <param name="from">The blocks that are there: as many as there are of data, each once.</param>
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

    /// <summary>Adds a block, multiplied by its factor, to a sum that was zeros at first.</summary>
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
