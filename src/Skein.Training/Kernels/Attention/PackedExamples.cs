using System.Numerics;
using Skein.Core;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Attention;

/// <summary>
/// The places of the examples in packed rows, known to the host so that no layer waits for a GPU to find them. Not thread-safe.
/// </summary>
/// <remarks>
/// Its tensors belong to the dispose scope in which it was created. If a recomputed layer needs them after that scope has ended, they are
/// uploaded again.
/// </remarks>
internal sealed class PackedExamples
{
    [ThreadStatic]
    private static PackedExamples? current;

    private readonly (long First, long Length)[] examples;
    private readonly long[] shape;
    private readonly Device device;
    private Tensor positions;
    private Tensor? bounds;
    private Groups? groups;

    /// <param name="firsts">The first token of each example, counted through all rows. Every row starts with an example.</param>
    /// <param name="shape">The rows and their length, [n, t].</param>
    /// <param name="device">The model's device.</param>
    public PackedExamples(long[] firsts, long[] shape, Device device)
    {
        this.shape = shape;
        this.device = device;
        examples = [.. firsts.Zip([.. firsts.Skip(1), shape[0] * shape[1]], static (first, end) => (first, end - first))];
        Longest = examples.Max(static example => example.Length);
        positions = UploadPositions();
        if (device.type == DeviceType.CUDA) bounds = UploadBounds();
    }

    /// <summary>The examples of this thread's pass; null if its rows are not packed, or if each layer is told by its input.</summary>
    public static PackedExamples? Current => current;

    /// <summary>The number of tokens in the longest example.</summary>
    public long Longest { get; }

    /// <summary>Each token's position in its example, [n, t].</summary>
    public Tensor Positions => positions.IsInvalid ? positions = UploadPositions() : positions;

    /// <summary>
    /// The first token of each example and then the number of all tokens, as int32: flash attention's cumulative lengths.
    /// </summary>
    public Tensor Bounds => bounds is { IsInvalid: false } ? bounds : bounds = UploadBounds();

    /// <summary>Returns the examples that begin where <paramref name="starts"/> [n, t] is not zero. The host reads that tensor.</summary>
    public static PackedExamples Find(Tensor starts, Device device)
    {
        long[] firsts = starts.cpu().flatten().nonzero().flatten().ToArray<long>();
        return new PackedExamples(firsts, starts.shape, device);
    }

    /// <summary>Sets <see cref="Current"/> until the result is disposed.</summary>
    public static IDisposable Enter(PackedExamples? examples)
    {
        PackedExamples? before = current;
        current = examples;
        return new OnDispose(() => current = before);
    }

    /// <summary>
    /// Applies a causal attention to each example alone, in groups of similar length. That costs the squares of the examples' lengths,
    /// whereas masked attention over whole rows would cost the squares of the rows' lengths.
    /// </summary>
    /// <param name="queries">[n, t, heads, d].</param>
    /// <param name="keys">[n, t, key-value heads, d].</param>
    /// <param name="values">Like the keys.</param>
    /// <param name="attend">Maps queries, keys and values of such shapes to [n, t, w]. It never reads the padding on the right.</param>
    public Tensor Attend(Tensor queries, Tensor keys, Tensor values, Func<Tensor, Tensor, Tensor, Tensor> attend)
    {
        using DisposeScope scope = NewDisposeScope();
        groups ??= GroupByLength();
        Tensor tokens = Upload(tensor(groups.Tokens));
        Tensor[] mixed =
            [.. Group(queries).Zip(Group(keys), Group(values)).Select(one => attend(one.First, one.Second, one.Third).flatten(0, 1))];
        return cat(mixed, 0).index_select(0, Upload(tensor(groups.Slots))).unflatten(0, shape).MoveToOuterDisposeScope();

        IEnumerable<Tensor> Group(Tensor heads) => heads.flatten(0, 1).index_select(0, tokens)
            .split([.. groups.Sizes.Select(static group => group.Count * group.Length)], 0)
            .Zip(groups.Sizes, static (part, group) => part.unflatten(0, group.Count, group.Length));
    }

    private Groups GroupByLength()
    {
        List<(long Count, long Length)> sizes = [];
        List<long> tokens = [];
        long[] slots = new long[shape[0] * shape[1]];
        foreach (var group in examples.GroupBy(static example => BitOperations.Log2((ulong)example.Length)))
        {
            long longest = group.Max(static example => example.Length);
            sizes.Add((group.Count(), longest));
            foreach ((long first, long length) in group)
            {
                for (long at = 0; at < length; at++) slots[first + at] = tokens.Count + at;
                for (long at = 0; at < longest; at++) tokens.Add(first + Math.Min(at, length - 1));
            }
        }

        return new Groups(sizes, [.. tokens], slots);
    }

    private Tensor UploadPositions()
    {
        long[] values = new long[shape[0] * shape[1]];
        foreach ((long first, long length) in examples)
        {
            for (long at = 0; at < length; at++) values[first + at] = at;
        }

        return Upload(tensor(values, shape));
    }

    private Tensor UploadBounds()
    {
        int[] values = [.. examples.Select(static example => (int)example.First), checked((int)(shape[0] * shape[1]))];
        return Upload(tensor(values));
    }

    private Tensor Upload(Tensor host) => PinnedMemory.Upload(host, device);

    /// <param name="Sizes">The number of examples in each group, and the length to which they are padded.</param>
    /// <param name="Tokens">The token of each slot of the groups.</param>
    /// <param name="Slots">The slot of each token.</param>
    private sealed record Groups(List<(long Count, long Length)> Sizes, long[] Tokens, long[] Slots);
}
