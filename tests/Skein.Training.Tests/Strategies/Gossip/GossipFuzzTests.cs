using Skein.Collectives;
using Skein.Core.Wire;
using Skein.Core.Work;
using Skein.TestKit;
using Skein.Training.Strategies.Gossip;
using Skein.Training.Strategies.Gossip.Push;

namespace Skein.Training.Tests;

/// <summary>Seeded fuzzing of the messages that gossiping peers exchange.</summary>
public sealed class GossipFuzzTests
{
    private const int Mutants = 1000;

    private static readonly byte[] Share = FinalAverage.EncodeContribution([1, 2, 3], 0.5);
    private static readonly byte[] Result = FinalAverage.EncodeResult([FinalAverage.OfSlice([Share, Share], 3)]);
    private static readonly byte[] Frame = PeerExchange.EncodeFrame(1, 2, 3, [4, 5, 6]);

    [Fact]
    public void Peer_frames() => Fuzz.Run([Frame[FrameWriter.PrefixLength..]], Mutants, static bytes =>
    {
        (byte kind, long number, long incarnation, byte[] content) = PeerExchange.DecodeFrame(bytes);
        Assert.Equal(bytes, PeerExchange.EncodeFrame(kind, number, incarnation, content)[FrameWriter.PrefixLength..]);
    });

    [Fact]
    public void Admissions() => Fuzz.Run(
        [[0, .. BitConverter.GetBytes(7L), .. BitConverter.GetBytes(0.5), .. new byte[12]]], Mutants, static bytes =>
        {
            Admission admission = ModelHandshake.ReadAdmission(bytes, modelBytes: 12);
            Assert.True(bytes.Length == 29 && admission is { Step: >= 0, Weight: >= 0 } && double.IsFinite(admission.Weight));
        },
        static error => error is InvalidDataException or RendezvousException or InvalidOperationException);

    [Fact]
    public void Shares_of_the_final_average() => Fuzz.Run([Share], Mutants, static bytes =>
        Assert.Equal([0, 2], FinalAverage.OfSlice([Share, null, bytes], 3).Participants));

    [Fact]
    public void Final_averages() => Fuzz.Run([Result], Mutants, static bytes =>
    {
        FinalAverage average = FinalAverage.DecodeResult(bytes, parameters: 3, peers: 2);
        Assert.Equal(3, average.Mean.Length);
        Assert.All(average.Participants, static rank => Assert.InRange(rank, 0, 1));
    });

    [Fact]
    public void Sources_of_a_broadcast() => Fuzz.Run([[2, 3, 0, 0, 0]], Mutants, static bytes =>
        Assert.InRange(ModelBroadcast.ReadSource(bytes, ranks: 5), 1, 4));

    [Fact]
    public void Requests_for_chunks() => Fuzz.Run([ChunkMessages.Encode(new ChunkRequest(1, 2, true))], Mutants, static bytes =>
        Assert.True(ChunkMessages.ReadRequest(bytes) is { Step: >= 0, FirstUnfinished: >= 0 }));

    [Fact]
    public void Grants_of_chunks() => Fuzz.Run([ChunkMessages.Encode(new ChunkGrant(3, -1, [4], [1, 3]))], Mutants, static bytes =>
        Assert.True(ChunkMessages.ReadGrant(bytes) is { Chunk: >= 0, Next.Length: > 0 }));

    // These two are read into buffers of a fixed length.
    [Fact]
    public void Pushed_weights() => Fuzz.Run([Share], Mutants, static bytes =>
        Assert.InRange(PushReceiver.ReadWeight(1, Fit(bytes, Share.Length)), double.Epsilon, double.MaxValue));

    [Fact]
    public void Messages_of_neighbours() => Fuzz.Run([[4, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4]], Mutants, static bytes =>
    {
        byte[] buffer = Fit(bytes, 16), payload = NeighbourExchange.PayloadOf(1, buffer).ToArray();
        Assert.Equal(buffer[8..(8 + BitConverter.ToInt32(buffer))], payload);
    });

    private static byte[] Fit(byte[] bytes, int length) => [.. bytes.Concat(new byte[length]).Take(length)];
}
