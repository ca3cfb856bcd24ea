using System.Buffers.Binary;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Text;
using Skein.Collectives;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The part of a model that servers do not hold: its buffers, and frozen parameters of other types. All workers get those of the first one,
/// bit by bit; usually they have them, as after one seed, and nothing has to travel but digests. To be disposed by the thread that made it.
/// </summary>
internal sealed class UnservedState : IDisposable
{
    private const string StorageKey = "fixed state";
    private const int PieceBytes = 1 << 20;

    private readonly DisposeScope scope = NewDisposeScope();
    private readonly int worker;
    private readonly (string Name, Tensor Value)[] state;
    private readonly string description;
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

    /// <summary>All of a model's, and which of the parameters that servers hold are frozen.</summary>
    public static UnservedState Of(nn.Module model, HeldParameters held, int worker) => new(
        worker,
        ModelParameters.Of(model).Where(static entry => !HeldParameters.CanBeHeld(entry.Parameter))
            .Select(static entry => (entry.Name, (Tensor)entry.Parameter))
            .Concat(model.named_buffers().Select(static entry => (entry.name, entry.buffer))),
        held.All.Where(static entry => !entry.Parameter.requires_grad).Select(static entry => $"{entry.Name} frozen")
            .Concat(DescribeLoraBase(model)));

    /// <summary>A model's buffers.</summary>
    public static UnservedState OfBuffers(nn.Module model, int worker) =>
        new(worker, model.named_buffers().Select(static entry => (entry.name, entry.buffer)), []);

    /// <summary>Takes over that of the first worker that takes part. Collective.</summary>
    /// <param name="allReduce">Adds values up over all workers that take part.</param>
    /// <exception cref="ParameterServerException">This worker's is of another form.</exception>
    public void BroadcastIfDifferent(Func<double[], SumResult> allReduce)
    {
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

    /// <summary>In a job whose workers come one by one: worker 0 leaves its own at the coordinator, and the others fetch it.</summary>
    /// <exception cref="ParameterServerException">This worker's is of another form, or the job failed.</exception>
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

        // Last, so that who sees it finds the rest.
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

    /// <summary>Gives all workers the bytes of the first, since the others add zeros to them.</summary>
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

    // The mean of squares is the square of the mean where all are the same, and words of 16 bits keep that exact for a thousand workers.
    private static bool AreEqual(IReadOnlyList<double> sums, int words, int workers) =>
        Enumerable.Range(0, words).All(i => sums[words + i] * workers == sums[i] * sums[i]);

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

    // A base model is too large to send through the coordinator, so a worker with another one is refused.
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
