using Skein.Core.Compression.Codecs;
using Skein.Training.Backends;
using Skein.Training.Optimizers;
using TorchSharp;
using static TorchSharp.torch;
using TensorPrimitives = System.Numerics.Tensors.TensorPrimitives;

namespace Skein.Training.Strategies.Optimizers;

/// <summary>
/// All-gathers the results of Muon's orthogonalization as <c>int8</c>. Replicas that compress their gradients have a slow network, so each
/// would rather compute all results than exchange them. But if their processors round differently, the replicas would drift apart. They
/// then split the work, and exchange the results in this compressed form.
/// </summary>
internal static class CompressedResults
{
    /// <summary>Returns whether some ranks' float32 products round differently, as on unequal processors. Collective.</summary>
    /// <remarks>It tries fixed matrices instead of gradients, so that a resumed run decides like an uninterrupted one.</remarks>
    public static bool AreNeeded(ProcessGroup group, MatrixUpdate[] updates, MuonKernels kernels, MatrixThreads threads)
    {
        MatrixShape[] shapes = [.. updates.Select(static update => update.Shape).Distinct()];
        var checksums = new int[shapes.Length];
        threads.ForEach(shapes, index =>
        {
            Device device = Array.Find(updates, update => update.Shape == shapes[index])!.Parameter.device;
            Tensor matrix = HostStaging.ToDevice(CreateFixedValues(shapes[index].Length), device);
            Tensor result = HostStaging.ToHost(kernels.Orthogonalize(matrix, shapes[index]));
            checksums[index] = TensorPrimitives.Sum<int>(TensorMemory.Span<int>(result));
        });

        int hash = checksums.Aggregate(0, static (earlier, sum) => unchecked((31 * earlier) + sum));
        return !ValueCollectives.AllEqual(group, hash);
    }

    /// <summary>Runs an all-gather, after which every rank has the same rounded results, its local ones too. Collective.</summary>
    /// <returns>The size of all ranks' payloads in bytes.</returns>
    public static long AllGather(ProcessGroup group, in TensorCall gather)
    {
        using DisposeScope scope = NewDisposeScope();
        var codec = new Int8Codec();
        int[] lengths = Array.ConvertAll(gather.Counts!, static bytes => checked((int)(bytes / sizeof(float))));
        int[] sizes = Array.ConvertAll(lengths, codec.MaxEncodedLength);
        Span<byte> local = TensorMemory.Span<byte>(empty(sizes[group.Rank], uint8, CPU));
        Span<byte> payloads = TensorMemory.Span<byte>(empty(sizes.Sum(), uint8, CPU));
        codec.Encode(TensorMemory.Span<float>(HostStaging.ToHost(gather.Input)), local);
        group.AllGather(local, payloads, sizes);

        bool isStaged = !HostStaging.IsAddressable(gather.Output);
        Tensor host = isStaged ? empty(lengths.Sum(), float32, CPU) : gather.Output;
        Span<float> results = TensorMemory.Span<float>(host);
        for (int rank = 0; rank < group.WorldSize; rank++)
        {
            codec.Decode(payloads[..sizes[rank]], results[..lengths[rank]]);
            payloads = payloads[sizes[rank]..];
            results = results[lengths[rank]..];
        }

        if (isStaged) HostStaging.Upload(host, gather.Output);
        return sizes.Sum();
    }

    private static Tensor CreateFixedValues(long count)
    {
        Tensor values = empty(count, float32, CPU);
        var random = new Random(0);
        foreach (ref float value in TensorMemory.Span<float>(values)) value = random.NextSingle() - 0.5f;
        return values;
    }
}
