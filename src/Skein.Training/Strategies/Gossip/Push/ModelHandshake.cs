using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Text;
using Skein.Core.Notices;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>The point at which a peer enters push gossip, with rank 0's model as its parameters.</summary>
/// <param name="Step">The number of steps that are already done; 0 if all peers start together.</param>
/// <param name="Weight">
/// The peer's push-sum weight w. For a rejoining peer, rank 0 has given up that weight, and the same fraction of its x.
/// </param>
internal readonly record struct Admission(long Step, double Weight);

/// <summary>
/// The handshake with which a peer joins push gossip, at the start or after a restart. The peer sends a fingerprint of its model's names,
/// dtypes and shapes. If that matches, rank 0 answers with an <see cref="Admission"/> and its own parameters and buffers.
/// </summary>
internal static class ModelHandshake
{
    // The first byte of rank 0's answer.
    private const byte Admitted = 0;
    private const byte Different = 1;
    private const byte Ended = 2;
    private const byte BeginTogether = 3;

    /// <summary>The parameters and buffers that peers send to each other.</summary>
    public static Tensor[] ListTensors(nn.Module model) => [.. Replicas.Sent(model).Concat(model.buffers())];

    /// <summary>Returns the maximum length of rank 0's answer, in bytes.</summary>
    public static int MaximumLength(nn.Module model) => checked(1 + Unsafe.SizeOf<Admission>() + TensorBytes.Length(ListTensors(model)));

    /// <summary>Runs the handshake, and loads rank 0's parameters and buffers into the model.</summary>
    /// <exception cref="InvalidOperationException">The peers' models differ in names, types or shapes.</exception>
    /// <exception cref="RendezvousException">Training has ended.</exception>
    public static Admission Join(PeerExchange peerExchange, ModelBroadcast broadcast, nn.Module model)
    {
        byte[] answer = peerExchange.RunRound("the model consistency check", Fingerprint(model), CompareFingerprints);
        if (answer is [BeginTogether])
        {
            answer = broadcast.Run("the broadcast of rank 0's model", () => EncodeAdmission(model, new Admission(Step: 0, Weight: 1)));
        }

        Tensor[] tensors = ListTensors(model);
        Admission admission = ReadAdmission(answer, TensorBytes.Length(tensors));
        TensorBytes.Write(tensors, answer.AsSpan(1 + Unsafe.SizeOf<Admission>()));
        return admission;
    }

    /// <summary>Checks rank 0's answer, which ends with <paramref name="modelBytes"/> bytes of tensors if this peer is admitted.</summary>
    /// <exception cref="InvalidDataException">The answer is malformed.</exception>
    public static Admission ReadAdmission(ReadOnlySpan<byte> answer, int modelBytes) => answer switch
    {
        [Different, .. var reason] => throw new InvalidOperationException(Encoding.UTF8.GetString(reason)),
        [Ended, .. var reason] => throw new RendezvousException(Encoding.UTF8.GetString(reason)),
        [Admitted, .. var content] when content.Length == Unsafe.SizeOf<Admission>() + modelBytes
            && MemoryMarshal.Read<Admission>(content) is { Step: >= 0, Weight: >= 0 and < double.PositiveInfinity } admission => admission,
        _ => throw new InvalidDataException($"rank 0 sent a malformed admission of {answer.Length} bytes for a model of {modelBytes}"),
    };

    /// <summary>Returns rank 0's answer to a restarted peer.</summary>
    /// <param name="model">Rank 0's model.</param>
    /// <param name="peer">The restarted peer's rank.</param>
    /// <param name="fingerprint">The fingerprint of the peer's model.</param>
    /// <param name="admit">Returns the peer's admission. It is called only if the models match.</param>
    public static (byte[] Answer, bool Admitted) AnswerRejoinRequest(nn.Module model, int peer, byte[] fingerprint, Func<Admission> admit)
    {
        if (!fingerprint.AsSpan().SequenceEqual(Fingerprint(model))) return (EncodeModelMismatch([peer]), false);
        return (EncodeAdmission(model, admit()), true);
    }

    /// <summary>Returns rank 0's answer to a peer that restarts too late to rejoin.</summary>
    public static byte[] EncodeTooLate(string reason) => [Ended, .. Encoding.UTF8.GetBytes(reason)];

    private static byte[] CompareFingerprints(byte[]?[] fingerprints)
    {
        int[] mismatchedRanks = [.. Enumerable.Range(0, fingerprints.Length)
            .Where(peer => fingerprints[peer] is { } fingerprint && !fingerprint.AsSpan().SequenceEqual(fingerprints[0]))];
        return mismatchedRanks.Length == 0 ? [BeginTogether] : EncodeModelMismatch(mismatchedRanks);
    }

    private static byte[] EncodeAdmission(nn.Module model, Admission admission) =>
        [Admitted, .. MemoryMarshal.AsBytes(new ReadOnlySpan<Admission>(in admission)), .. TensorBytes.Read(ListTensors(model))];

    private static byte[] EncodeModelMismatch(IEnumerable<int> peers) =>
    [
        Different,
        .. Encoding.UTF8.GetBytes(
            $"the ranks hold different models: rank 0 differs from rank {RankList.Format(peers)}; build the same model on every rank"),
    ];

    private static byte[] Fingerprint(nn.Module model) =>
        SHA256.HashData(Encoding.UTF8.GetBytes(string.Join('\n', Replicas.Describe(model).Concat(Replicas.DescribeBase(model)))));
}
