using System.Buffers.Binary;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Text;
using Skein.Collectives.Primitives;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// The part of a model that the parameter servers do not hold: its buffers, and frozen parameters of unsupported dtypes. This class gives
/// all workers a bitwise copy of the first worker's values. Usually the values are already equal, as after the same seed, so only digests
/// are exchanged.
/// </summary>
/// <remarks>The thread that creates an instance must dispose it.</remarks>
internal sealed class UnservedState : IDisposable
{
    private const string StorageKey = "fixed state";
    private const int PieceBytes = 1 << 20;

    private readonly DisposeScope scope = NewDisposeScope();
    private readonly int worker;
    private readonly (string Name, Tensor Value)[] state;
    private readonly string description;

    // The layout is the tensors' names, dtypes and shapes, and which parameters are frozen. The second digest also covers the values.
    private readonly byte[] layoutDigest;
    private readonly byte[] digest;

    private UnservedState(int worker, IEnumerable<(string Name, Tensor Value)> state, IEnumerable<string> frozen)
    {
        this.worker = worker;
        this.state = [.. state];
        description = string.Join(';', this.state.Select(Describe).Concat(frozen));
        layoutDigest = SHA256.HashData(Encoding.UTF8.GetBytes(description));
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        hash.AppendData(layoutDigest);
        foreach ((_, Tensor value) in this.state) TensorStream.Write(value, hash.AppendData);
        digest = hash.GetHashAndReset();
    }

    /// <summary>Whether it is cheap to <see cref="BroadcastThroughCoordinator"/>, which always sends the values.</summary>
    public bool IsSmall => TensorBytes.Length(Values) <= PieceBytes;

    private Tensor[] Values => [.. state.Select(static entry => entry.Value)];

    /// <summary>Collects a model's unserved state. Its layout also records which of the servers' parameters are frozen.</summary>
    public static UnservedState Of(nn.Module model, HeldParameters held, int worker)
    {
        var parameters = ModelParameters.Of(model).Where(static entry => !HeldParameters.CanBeHeld(entry.Parameter))
            .Select(static entry => (entry.Name, (Tensor)entry.Parameter));
        var buffers = model.named_buffers().Select(static entry => (entry.name, entry.buffer));
        var frozen = held.All.Where(static entry => !entry.Parameter.requires_grad).Select(static entry => $"{entry.Name} frozen");
        return new(worker, parameters.Concat(buffers), frozen.Concat(DescribeLoraBase(model)));
    }

    /// <summary>Collects only a model's buffers.</summary>
    public static UnservedState OfBuffers(nn.Module model, int worker) =>
        new(worker, model.named_buffers().Select(static entry => (entry.name, entry.buffer)), []);

    /// <summary>Broadcasts the first worker's values, unless all workers' digests are equal. Collective.</summary>
    /// <param name="allReduce">Sums values over the current workers. It is the only collective that they have.</param>
    /// <exception cref="ParameterServerException">This worker's layout differs from that of the first worker.</exception>
    public void BroadcastIfDifferent(Func<double[], SumResult> allReduce)
    {
        // Compare the digests with one sum, of their words and of those words' squares; see AreEqual.
        double[] words = [.. SplitIntoWords(layoutDigest, sizeof(ushort)), .. SplitIntoWords(digest, sizeof(ushort))];
        SumResult all = allReduce([.. words, .. words.Select(static word => word * word)]);
        int first = all.Workers[0], count = all.Workers.Count;
        if (AreEqual(all.Sums, words.Length, count)) return;
        byte[] reference = (byte[])layoutDigest.Clone();
        BroadcastBytes(reference, first, allReduce);
        CheckLayout(reference, first);
        byte[] values = worker == first ? TensorBytes.Read(Values) : new byte[TensorBytes.Length(Values)];
        BroadcastBytes(values, first, allReduce);
        if (worker != first) TensorBytes.Write(Values, values);
    }

    /// <summary>
    /// Broadcasts without a collective, for workers that start at different times. Worker 0 stores its values at the coordinator, and the
    /// other workers fetch them.
    /// </summary>
    /// <exception cref="ParameterServerException">This worker's layout differs from that of worker 0, or the job failed.</exception>
    public void BroadcastThroughCoordinator(CoordinatorClient coordinator)
    {
        if (worker == 0) Publish(coordinator);
        else Fetch(coordinator);
    }

    public void Dispose() => scope.Dispose();

    private void Publish(CoordinatorClient coordinator)
    {
        foreach ((int index, byte[] piece) in TensorBytes.Read(Values).Chunk(PieceBytes).Index())
        {
            coordinator.KeepAsync(KeyOfPiece(index), piece).Block();
        }

        // The digests are stored last, so that a worker that finds them also finds all pieces.
        coordinator.KeepAsync(StorageKey, (byte[])[.. digest, .. layoutDigest]).Block();
    }

    private void Fetch(CoordinatorClient coordinator)
    {
        byte[] reference = coordinator.FetchAsync(StorageKey).Block().ToArray();
        if (reference.AsSpan(0, digest.Length).SequenceEqual(digest)) return;
        CheckLayout(reference.AsSpan(digest.Length), first: 0);
        byte[] values = new byte[TensorBytes.Length(Values)];
        for (int offset = 0; offset < values.Length; offset += PieceBytes)
        {
            coordinator.FetchAsync(KeyOfPiece(offset / PieceBytes)).Block().Span.CopyTo(values.AsSpan(offset));
        }

        TensorBytes.Write(Values, values);
    }

    /// <summary>Broadcasts the first worker's bytes with an all-reduce, to which the other workers contribute zeros.</summary>
    private void BroadcastBytes(byte[] bytes, int first, Func<double[], SumResult> allReduce)
    {
        for (int offset = 0; offset < bytes.Length; offset += PieceBytes)
        {
            Span<byte> piece = bytes.AsSpan(offset, Math.Min(PieceBytes, bytes.Length - offset));
            double[] words = SplitIntoWords(piece, sizeof(uint));
            if (worker != first) Array.Clear(words);
            SumResult sum = allReduce(words);
            if (sum.Workers[0] != first)
            {
                throw new ParameterServerException($"worker {first} left the job while broadcasting its buffers to the other workers");
            }

            Span<byte> padded = MemoryMarshal.AsBytes(sum.Sums.Select(static word => (uint)word).ToArray().AsSpan());
            padded[..piece.Length].CopyTo(piece);
        }
    }

    private void CheckLayout(ReadOnlySpan<byte> reference, int first)
    {
        if (reference.SequenceEqual(layoutDigest)) return;
        throw new ParameterServerException(
            $"the frozen parameters or buffers of worker {worker} differ from those of worker {first}: it has "
            + $"{(description.Length == 0 ? "none" : description)}");
    }

    // All workers have the same word exactly if its variance is zero: n · Σx² = (Σx)². With 16-bit words, doubles compute that exactly for
    // a thousand workers.
    private static bool AreEqual(IReadOnlyList<double> sums, int words, int workers) =>
        Enumerable.Range(0, words).All(i => sums[words + i] * workers == sums[i] * sums[i]);

    /// <summary>Converts every <c>width</c> bytes into a double, which represents them exactly.</summary>
    private static double[] SplitIntoWords(ReadOnlySpan<byte> bytes, int width)
    {
        var words = new double[(bytes.Length + width - 1) / width];
        Span<byte> padded = stackalloc byte[sizeof(uint)];
        for (int i = 0; i < words.Length; i++)
        {
            padded.Clear();
            bytes.Slice(i * width, Math.Min(width, bytes.Length - (i * width))).CopyTo(padded);
            words[i] = BinaryPrimitives.ReadUInt32LittleEndian(padded);
        }

        return words;
    }

    private static string Describe((string Name, Tensor Value) entry) =>
        $"{entry.Name} {entry.Value.dtype} [{string.Join(", ", entry.Value.shape)}]";

    // A base model is too large to send through the coordinator, so a worker with a different one is refused.
    private static string[] DescribeLoraBase(nn.Module model)
    {
        IReadOnlySet<string> names = Lora.BaseNames(model);
        if (names.Count == 0) return [];
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        foreach ((string name, Tensor value) in ModelParameters.Of(model))
        {
            if (names.Contains(name)) TensorStream.Write(value, hash.AppendData);
        }

        string digest = Convert.ToHexStringLower(hash.GetHashAndReset(), 0, sizeof(long));
        return [$"a LoRA base with the digest {digest} (every worker must load the same base weights)"];
    }

    private static string KeyOfPiece(int index) => $"{StorageKey} {index}";
}
