using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Text;
using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The way of a peer into training: with the model x / w of rank 0.</summary>
/// <param name="Step">The steps done before it; 0 where all begin together.</param>
/// <param name="Weight">Its w. Where the others train already, rank 0 has given it away, and with it as much of its x.</param>
internal readonly record struct Admission(long Step, double Weight);

/// <summary>Makes the peers' models equal to that of rank 0, at the start or when one of them comes back.</summary>
internal static class ModelHandshake
{
    private const byte Admitted = 0;
    private const byte Different = 1;
    private const byte Ended = 2;
    private const byte BeginTogether = 3;

    /// <summary>The parameters and buffers that peers send to each other.</summary>
    public static Tensor[] ListTensors(nn.Module model) => [.. Replicas.Sent(model).Concat(model.buffers())];

    /// <summary>The most bytes of an answer to who comes.</summary>
    public static int MaximumLength(nn.Module model) => checked(1 + Unsafe.SizeOf<Admission>() + TensorBytes.Length(ListTensors(model)));

    /// <summary>Makes the tensors equal to those of rank 0.</summary>
    /// <exception cref="InvalidOperationException">The peers' models differ in names, types or shapes.</exception>
    /// <exception cref="RendezvousException">Training has ended.</exception>
    public static Admission Join(PeerExchange peerExchange, ModelBroadcast broadcast, nn.Module model)
    {
        byte[] answer = peerExchange.RunRound("the model consistency check", Fingerprint(model), all =>
        {
            int[] mismatchedRanks =
                [.. Enumerable.Range(0, all.Length).Where(peer => all[peer] is { } fingerprint && !fingerprint.AsSpan().SequenceEqual(all[0]))];
            return mismatchedRanks.Length == 0 ? [BeginTogether] : EncodeModelMismatch(mismatchedRanks);
        });
        if (answer is [BeginTogether]) answer = broadcast.Run("the broadcast of rank 0's model", () => EncodeAdmission(model, new Admission(0, 1)));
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

    /// <summary>Rank 0's answer to a peer that has come back and brings a fingerprint.</summary>
    /// <param name="model">Rank 0's.</param>
    /// <param name="peer">Who came.</param>
    /// <param name="fingerprint">What it brought.</param>
    /// <param name="admit">Run when it has the same model: what it gets besides that.</param>
    public static (byte[] Answer, bool Admitted) AnswerRejoinRequest(nn.Module model, int peer, byte[] fingerprint, Func<Admission> admit) =>
        fingerprint.AsSpan().SequenceEqual(Fingerprint(model)) ? (EncodeAdmission(model, admit()), true) : (EncodeModelMismatch([peer]), false);

    /// <summary>Rank 0's answer to who comes too late.</summary>
    public static byte[] EncodeTooLate(string reason) => [Ended, .. Encoding.UTF8.GetBytes(reason)];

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
