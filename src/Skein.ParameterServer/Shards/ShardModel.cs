using Skein.Core.Memory;
using Skein.ParameterServer.Client;
using Skein.ParameterServer.Optimizers;
using Skein.ParameterServer.Tables;

namespace Skein.ParameterServer.Shards;

/// <summary>
/// A shard's parameters, tables and optimizer state. Updates come from one thread; the dense values may be read
/// meanwhile, where asynchrony allows that (Recht et al. 2011, Hogwild!).
/// </summary>
internal sealed unsafe class ShardModel : IDisposable
{
    /// <summary>The most values of an optimizer's state in one message.</summary>
    public const int StatePiece = 1 << 20;

    private readonly float* parameters;
    private readonly DenseOptimizer[] optimizers;
    private readonly EmbeddingTable[] tables;
    private readonly long[] offsets;
    private readonly long[] changed;
    private readonly bool[] isPreviewed;
    private readonly float[]?[] beforePreview;

    public ShardModel(ShardLayout layout, ServerOptimizerOptions optimizer)
    {
        Layout = layout;
        parameters = (float*)NativePages.Allocate(checked((nint)layout.DenseBytes));
        optimizers = [.. layout.Slices.Select(slice => DenseOptimizer.Create(optimizer, slice.Length))];
        tables = [.. layout.Tables.Select(table => new EmbeddingTable(table, optimizer))];
        offsets = new long[layout.Slices.Count];
        changed = new long[layout.Slices.Count];
        isPreviewed = new bool[layout.Slices.Count];
        beforePreview = new float[layout.Slices.Count][];
        for (int i = 1; i < offsets.Length; i++) offsets[i] = offsets[i - 1] + layout.Slices[i - 1].Length;
    }

    public ShardLayout Layout { get; }

    /// <summary>True once the dense parameters have their values.</summary>
    public bool Initialized { get; private set; }

    /// <summary>The number of updates so far: synchronous steps, or else pushes.</summary>
    public long Version { get; private set; }

    public float* Parameters => parameters;

    public long StoredRows => tables.Sum(static table => (long)table.StoredRows);

    public void Initialize(StagedPush values)
    {
        for (int i = 0; i < offsets.Length; i++) values.Dense(offsets[i], Layout.Slices[i].Length).CopyTo(Slice(i));
        Initialized = true;
    }

    /// <summary>A byte for each slice: 1 where its values are not those of <paramref name="version"/> any more, -1 for none.</summary>
    public byte[] ChangedSince(long version) => [.. changed.Select(last => last > version ? (byte)1 : (byte)0)];

    /// <summary>Starts a new version, so that pulls receive the slices that change next.</summary>
    public void BeginUpdate() => Version++;

    /// <summary>Steps the optimizer with the gradients of <paramref name="push"/>, in place of any previews of its slices.</summary>
    public void Apply(StagedPush push, double learningRate)
    {
        for (int i = 0; i < offsets.Length; i++)
        {
            if (!push.HasSlice(i)) continue;
            Span<float> values = isPreviewed[i] ? beforePreview[i] : Slice(i);
            optimizers[i].Apply(values, push.Dense(offsets[i], values.Length), learningRate);
            if (isPreviewed[i]) values.CopyTo(Slice(i));
            isPreviewed[i] = false;
            changed[i] = Version;
        }

        foreach (SparseGradient sparse in push.Sparse) tables[sparse.Table].Push(sparse.Ids, sparse.Rows, (float)learningRate);
    }

    /// <summary>Lets pulls read the dense values that <see cref="Apply"/> would give, without stepping the optimizer.</summary>
    public void Preview(StagedPush push, double learningRate)
    {
        for (int i = 0; i < offsets.Length; i++)
        {
            if (!push.HasSlice(i)) continue;
            float[] values = beforePreview[i] ??= new float[Layout.Slices[i].Length];
            if (!isPreviewed[i]) Slice(i).CopyTo(values);
            optimizers[i].Preview(values, push.Dense(offsets[i], values.Length), learningRate, Slice(i));
            isPreviewed[i] = true;
            changed[i] = Version;
        }
    }

    public void Compensate(StagedPush push, ReadOnlySpan<float> pulled, float lambda)
    {
        for (int i = 0; i < offsets.Length; i++)
        {
            int length = Layout.Slices[i].Length;
            if (push.HasSlice(i))
            {
                DelayCompensation.Apply(push.Dense(offsets[i], length), Slice(i), pulled.Slice(checked((int)offsets[i]), length), lambda);
            }
        }
    }

    /// <summary>Sets how updates of each slice differ.</summary>
    /// <exception cref="ArgumentOutOfRangeException">A number is negative or not finite.</exception>
    public void SetRules(ReadOnlySpan<ParameterRule> rules)
    {
        foreach (ParameterRule rule in rules)
        {
            if (rule is not { RateFactor: >= 0 and < double.PositiveInfinity, WeightDecay: >= 0 and < double.PositiveInfinity })
            {
                throw new ArgumentOutOfRangeException(nameof(rules), rule,
                    "learning rates and weight decays must be finite and at least 0");
            }
        }

        for (int i = 0; i < optimizers.Length; i++) optimizers[i].Rule = rules[i];
    }

    /// <summary>Copies rows of a table, one behind the other.</summary>
    public float[] PullRows(int table, long[] ids)
    {
        var rows = new float[ids.Length * Layout.Tables[table].Dimension];
        tables[table].Pull(ids, rows);
        return rows;
    }

    /// <summary>Returns a piece of what the optimizer remembers of a slice, after the number of updates, or of a table's rows.</summary>
    /// <param name="piece">Says which.</param>
    /// <exception cref="ArgumentException">There is no such piece.</exception>
    public byte[] ReadState(in MessageHeader piece)
    {
        if (piece.Chunk < 0) return tables[piece.Tables].Read(piece.Version).ToBytes();
        Span<float> values = StateAt(piece, out DenseOptimizer optimizer);
        return [.. BitConverter.GetBytes(optimizer.Updates), .. MemoryMarshal.AsBytes(values[..Math.Min(values.Length, StatePiece)])];
    }

    /// <summary>Puts such a piece into the place of what there is.</summary>
    /// <exception cref="ArgumentException">There is no such piece.</exception>
    public void WriteState(in MessageHeader piece, ReadOnlySpan<byte> content)
    {
        if (piece.Chunk < 0)
        {
            tables[piece.Tables].Write(UpdatedRows.Parse(content, tables[piece.Tables].RowLength));
            return;
        }

        Span<float> values = StateAt(piece, out DenseOptimizer optimizer);
        MemoryMarshal.Cast<byte, float>(content[sizeof(long)..]).CopyTo(values);
        optimizer.Updates = BitConverter.ToInt64(content);
    }

    public void Dispose() => NativeMemory.AlignedFree(parameters);

    // Of a slice the vector that the header names, from where it says on.
    private Span<float> StateAt(in MessageHeader piece, out DenseOptimizer optimizer)
    {
        ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(piece.Chunk, optimizers.Length, "slice");
        optimizer = optimizers[piece.Chunk];
        ArgumentOutOfRangeException.ThrowIfNegative(piece.Version, "start");
        ArgumentOutOfRangeException.ThrowIfGreaterThan(piece.Version, optimizer.Length, "start");
        return optimizer.Vector(piece.Tables)[(int)piece.Version..];
    }

    private Span<float> Slice(int index) => new(parameters + offsets[index], Layout.Slices[index].Length);
}
