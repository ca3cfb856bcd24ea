using System.Runtime.InteropServices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;
using TensorPrimitives = System.Numerics.Tensors.TensorPrimitives;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// Averages the dense gradients of a model's large embedding tables, which are in no bucket. A batch uses few of a table's rows, and all
/// others have a gradient of zero. So the ranks first all-reduce a used flag for each row, and then only the rows that any of them has
/// used. The result is exact, however the model uses the table. Not thread-safe.
/// </summary>
/// <remarks>
/// The table is half of a small BERT, and its gradient is the last to be complete, so no computation could hide its transfer.
/// </remarks>
internal sealed class EmbeddingRows
{
    // For smaller tables, and for narrower rows, all-reducing the flags would cost about as much as it saves.
    private const long MinBytes = 4 << 20, MinColumns = 16;

    // For each table: a flag for each row, and then one that says whether it has a gradient at all.
    private readonly (Parameter Weight, byte[] Flags)[] tables;

    /// <summary>Finds the trained float32 tables on the CPU, except those that <paramref name="isExcluded"/> selects.</summary>
    public EmbeddingRows(nn.Module model, Predicate<Tensor>? isExcluded = null)
    {
        ILookup<Tensor, nn.Module> owners = ModuleTree.All(model).Select(ModuleTree.Unwrap)
            .SelectMany(static module => module.parameters(recurse: false).Select(parameter => (parameter, module)))
            .ToLookup(static entry => entry.parameter, static entry => entry.module, ModelParameters.Identity);
        // An output layer that shares the table gives every row a gradient.
        IEnumerable<Parameter> weights = ModelParameters.Trainable(model)
            .Where(weight => isExcluded?.Invoke(weight) != true)
            .Where(weight => owners[weight].All(static owner => owner is Embedding or EmbeddingBag) && IsWorthwhile(weight));
        tables = [.. weights.Select(static weight => (weight, new byte[weight.size(0) + 1]))];
    }

    /// <summary>Whether the last averages have no NaN or infinity; the same on all ranks.</summary>
    public bool AreFinite { get; private set; } = true;

    /// <summary>The size of the rows in the last averages; the same on all ranks.</summary>
    public long UsedBytes { get; private set; }

    /// <summary>Replaces the tables' gradients by their means over the ranks. Collective.</summary>
    public void Average(ProcessGroup group)
    {
        AreFinite = true;
        UsedBytes = 0;
        foreach ((Parameter weight, byte[] flags) in tables) Average(group, weight, flags);
    }

    /// <summary>Returns the size of the rows that have a gradient on this rank. Calls no other rank.</summary>
    public long CountLocalBytes()
    {
        long bytes = 0;
        foreach ((Parameter weight, byte[] flags) in tables)
        {
            using DisposeScope scope = NewDisposeScope();
            FlagUsedRows(ReadDenseGradient(weight), flags);
            bytes += flags.AsSpan(..^1).Count((byte)1) * weight.size(1) * sizeof(float);
        }

        return bytes;
    }

    public bool Contains(Tensor parameter) => Array.Exists(tables, table => ModelParameters.Identity.Equals(table.Weight, parameter));

    public void DropGradients()
    {
        foreach ((Parameter weight, _) in tables) weight.grad = null;
    }

    private void Average(ProcessGroup group, Parameter weight, byte[] flags)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor? gradient = ReadDenseGradient(weight);
        FlagUsedRows(gradient, flags);
        group.AllReduce(flags.AsSpan(), ReduceOperation.Max);
        // No rank has a gradient for this table.
        if (flags[^1] == 0) return;

        gradient ??= zeros(weight.shape, weight.dtype, weight.device);
        weight.grad = gradient;
        Tensor used = tensor(flags, device: CPU).narrow(0, 0, weight.size(0)).nonzero().flatten();   // [used rows]
        if (used.numel() == 0) return;
        Tensor rows = gradient.index_select(0, used);                                                // [used rows, columns]
        group.AllReduce(ValuesOf(rows), ReduceOperation.Average);
        UsedBytes += rows.numel() * sizeof(float);
        AreFinite &= TensorPrimitives.IsFiniteAll<float>(ValuesOf(rows));
        gradient.index_copy_(0, used, rows);
    }

    private static bool IsWorthwhile(Parameter weight) =>
        weight is { dtype: ScalarType.Float32, shape: [_, >= MinColumns] }
        && weight.numel() * sizeof(float) is >= MinBytes and <= int.MaxValue
        && HostStaging.IsAddressable(weight);

    private static Span<float> ValuesOf(Tensor tensor) => MemoryMarshal.Cast<byte, float>(tensor.bytes);

    private static Tensor? ReadDenseGradient(Parameter weight) =>
        weight.grad is { is_sparse: true } sparse ? sparse.to_dense() : weight.grad?.contiguous();

    private static void FlagUsedRows(Tensor? gradient, Span<byte> flags)
    {
        flags.Clear();
        if (gradient is null) return;
        flags[^1] = 1;
        ReadOnlySpan<int> bits = MemoryMarshal.Cast<byte, int>(gradient.bytes);
        int width = (int)gradient.size(1);
        for (int row = 0; row < flags.Length - 1; row++)
        {
            if (bits.Slice(row * width, width).ContainsAnyExcept(0)) flags[row] = 1;
        }
    }
}
