using System.Globalization;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.LoopChecks;

/// <summary>
/// Hashes the first samples of a batch, so that <see cref="BatchOrderCheck"/> can compare the ranks' batches. Equal samples get equal
/// hashes in every process. It runs none of the program's code.
/// </summary>
internal static class SampleHashes
{
    private const int MaxSamples = 1024;

    // A larger sample is hashed by this many evenly spaced elements.
    private const int MaxElements = 1024;

    /// <summary>Returns a hash for each slice along a dimension; none if the tensor has no values to read.</summary>
    public static ulong[] Of(Tensor batch, int dimension)
    {
        if (!HasValues(batch)) return [];
        using DisposeScope scope = NewDisposeScope();
        int count = (int)Math.Min(MaxSamples, batch.shape[dimension]);
        Tensor rows = batch.detach().narrow(dimension, 0, count).transpose(0, dimension).reshape(count, -1);   // [count, elements]
        long stride = (rows.shape[1] + MaxElements - 1) / MaxElements;
        Tensor spaced = rows.slice(1, 0, rows.shape[1], stride).clone().contiguous();
        ReadOnlySpan<byte> bytes = HostStaging.ToHost(spaced).view(-1).bytes;
        int length = bytes.Length / count;
        var hashes = new ulong[count];
        for (int row = 0; row < count; row++) hashes[row] = Fingerprint.Of(bytes.Slice(row * length, length));
        return hashes;
    }

    /// <summary>Returns a hash for each element; none for a custom list, whose indexer may load samples.</summary>
    public static ulong[] Of<T>(IReadOnlyList<T> batch) =>
        batch is T[] or List<T> ? [.. batch.Take(MaxSamples).Select(static sample => Hash(sample, 0))] : [];

    private static bool HasValues(Tensor tensor) =>
        !tensor.IsInvalid && !tensor.is_sparse && tensor.device_type != DeviceType.META && tensor.numel() > 0;

    // Samples of other types all get the same hash, which is evidence of nothing.
    private static ulong Hash(object? sample, ulong seed) => sample switch
    {
        string text => Fingerprint.Of(MemoryMarshal.AsBytes(text.AsSpan()), seed),
        IConvertible number when number.GetType().IsPrimitive => Hash(number.ToString(CultureInfo.InvariantCulture), seed),
        Tensor tensor => HashTensor(tensor, seed),
        Array array => HashAll(array.Cast<object?>(), seed),
        List<Tensor> tensors => HashAll(tensors, seed),
        Dictionary<string, Tensor> named => HashAll(named.Values, seed),
        ITuple tuple => HashAll(Enumerable.Range(0, tuple.Length).Select(index => tuple[index]), seed),
        _ => seed,
    };

    private static ulong HashAll(IEnumerable<object?> parts, ulong seed) =>
        parts.Take(MaxElements).Aggregate(seed, static (hash, part) => Hash(part, hash));

    private static ulong HashTensor(Tensor tensor, ulong seed)
    {
        if (!HasValues(tensor)) return seed;
        using Tensor batch = tensor.unsqueeze(0);
        return Fingerprint.Of(MemoryMarshal.AsBytes(Of(batch, 0).AsSpan()), seed);
    }
}
