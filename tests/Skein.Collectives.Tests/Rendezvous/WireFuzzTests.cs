using System.IO.Pipelines;
using System.Net;
using System.Net.Sockets;
using System.Runtime.InteropServices;
using System.Text;
using Skein.Collectives.Calls;
using Skein.Collectives.Connections;
using Skein.Collectives.Membership;
using Skein.Collectives.Operations;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Core.Wire;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Rendezvous;

/// <summary>Seeded fuzzing of the frames of the store, the lifeline, the handshake and the collectives.</summary>
public sealed class WireFuzzTests
{
    private const int Mutants = 3000;
    private const int WorldSize = 8;

    private static readonly byte[] Value = [1, 2, 3];

    [Fact]
    public void Store_requests() => Fuzz.Run(
        [
            .. Enum.GetValues<StoreOperation>()
                .Select(static one => Content(new StoreRequest(one, 7, "key", 5, new byte[3], new byte[9]).Encode())),
        ],
        Mutants, static bytes =>
        {
            StoreRequest request = StoreRequest.Decode(bytes);
            Assert.True(Enum.IsDefined(request.Operation));
            Assert.InRange(request.Value.Length + (request.Expected?.Length ?? 0), 0, bytes.Length);
        });

    [Fact]
    public void Store_replies() => Fuzz.Run([Content(new StoreReply(7, StoreStatus.Done, 5, Value).Encode())], Mutants, static bytes =>
    {
        StoreReply reply = StoreReply.Decode(bytes);
        Assert.True(Enum.IsDefined(reply.Status));
        Assert.Equal(bytes, Content(reply.Encode()));
    });

    [Fact]
    public void Lists_of_store_values() => Fuzz.Run([StoreTexts.Encode(["one", null, ""]).ToArray()], Mutants, static bytes =>
    {
        string?[] texts = StoreTexts.Decode(bytes);
        Assert.Equal(BitConverter.ToInt32(bytes), texts.Length);
    });

    [Fact]
    public void Rank_addresses_in_the_store() => Fuzz.Run(
        ["3 1 host|127.0.0.1|29500\n4 0 ||29501"u8.ToArray()], Mutants,
        static bytes => Assert.All(
            Entrant.ParseRoster(Encoding.UTF8.GetString(bytes)), static entrant => Assert.InRange(entrant.Address.Port, 0, 65_535)),
        static error => error is RendezvousException);

    [Fact]
    public void Lifeline_messages()
    {
        FailureDetectorMessage[] messages =
        [
            new FailureDetectorMessage.Welcome(), new FailureDetectorMessage.Rejected("no"), new FailureDetectorMessage.Goodbye(),
            new FailureDetectorMessage.Ping(),
            new FailureDetectorMessage.Failed(new JobFailure(FailureKind.Timeout, 3, "late")),
            new FailureDetectorMessage.Leaving(2, "full disk"),
            new FailureDetectorMessage.Waiting(new WaitReport(1, 2, 3, new byte[4], "Barrier")), new FailureDetectorMessage.Pong(),
            new FailureDetectorMessage.StateChanged(7, PeerState.Lost),
        ];
        Fuzz.Run([.. messages.Select(static message => Content(message.Encode()))], Mutants, static bytes =>
            Assert.True(FailureDetectorMessage.Decode(bytes, WorldSize) switch
            {
                FailureDetectorMessage.Failed { Failure: var failure } =>
                    Enum.IsDefined(failure.Kind) && failure.Rank is >= 0 and < WorldSize,
                FailureDetectorMessage.StateChanged change => Enum.IsDefined(change.State) && change.Rank is >= 0 and < WorldSize,
                FailureDetectorMessage.Leaving leaving => leaving.Rank is >= 0 and < WorldSize,
                FailureDetectorMessage.Waiting waiting => waiting.Report.Rank is >= 0 and < WorldSize,
                _ => true,
            }));
    }

    [Fact]
    public void Any_call_signature_from_a_peer_can_be_described()
    {
        var call = new CollectiveCall();
        call.Reset(CollectiveCode.AllReduce, ElementType.Float32);
        CallSignature own = CallSignature.Of(0, 17, call);
        for (int seed = 0; seed < Mutants; seed++)
        {
            byte[] bytes = [.. Fuzz.Mutate(own.Bytes.ToArray(), new Random(seed)), .. new byte[CallSignature.Size]];
            CallSignature other = MemoryMarshal.Read<CallSignature>(bytes);
            Assert.NotEmpty(other.ToString());
            Assert.Equal(bytes.AsSpan().StartsWith(own.Bytes), other.Equals(own));
        }
    }

    [Fact]
    public void Headers_of_point_to_point_messages() => Fuzz.Run(
        [MemoryMarshal.AsBytes<MessageQueue.Envelope>([new(7, ElementType.Float32, 40)]).ToArray()], Mutants, static bytes =>
        {
            var header = MemoryMarshal.Read<MessageQueue.Envelope>([.. bytes, .. new byte[MessageQueue.Envelope.Size]]);
            header.Check();
            Assert.True(header.Bytes >= 0);
        },
        static error => error is CollectiveMismatchException);

    [Fact]
    public void Length_prefixes_of_frames()
    {
        const int Limit = 64;
        using var listener = new TcpListener(IPAddress.Loopback, 0);
        listener.Start();
        byte[] frame = new FailureDetectorMessage.Rejected("no").Encode();
        Fuzz.Run([[.. frame, .. frame, .. frame]], 200, bytes => ReceiveAsync(bytes).Block());

        async Task ReceiveAsync(byte[] bytes)
        {
            using (var sender = new TcpClient())
            {
                await sender.ConnectAsync((IPEndPoint)listener.LocalEndpoint);
                await sender.GetStream().WriteAsync(bytes);
            }

            await using var connection = new FrameConnection(new PeerStream(await listener.AcceptSocketAsync()), Limit);
            for (int at = 4; await connection.ReceiveAsync() is { } content; at += content.Length + 4)
            {
                Assert.InRange(content.Length, 0, Limit);
                Assert.Equal(bytes[at..(at + content.Length)], content);
            }
        }
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    [Trait("Tier", "Full")]
    public async Task A_handshake_with_any_changed_byte_fails(bool changesClient)
    {
        JobSecret secret = JobSecret.FromHex("000102030405060708090a0b0c0d0e0f");
        byte[] hello = [1, 2, 3, 4, 5, 6, 7, 8];
        for (int seed = -1; seed < 300; seed++)
        {
            var random = new Random(seed);
            // Seed -1 changes nothing. Each side writes twice.
            int victim = seed < 0 ? -1 : random.Next(2);
            Pipe up = new(), down = new();
            var client = new Line(down, up, changesClient ? victim : -1, random);
            var server = new Line(up, down, changesClient ? -1 : victim, random);
            Exception?[] errors = await Task.WhenAll(
                RunAsync(client, () => Handshake.ConnectAsync(client, secret, 1, hello, "peer", default)),
                RunAsync(server, () => Handshake.AcceptAsync(server, secret, static _ => true, default)))
                .WaitAsync(TimeSpan.FromMinutes(1));
            Assert.All(errors, static error =>
                Assert.True(error is null or InvalidDataException or JobAuthenticationException or EndOfStreamException, $"{error}"));
            Assert.Equal(client.HasChanged || server.HasChanged, errors.Any(static error => error is not null));
        }

        static async Task<Exception?> RunAsync(Line line, Func<Task> side)
        {
            await using (line) return await Record.ExceptionAsync(side);
        }
    }

    private static byte[] Content(byte[] frame) => frame[FrameWriter.PrefixLength..];

    /// <summary>One end of an in-memory connection, which mutates one of its writes without changing the length.</summary>
    private sealed class Line(Pipe incoming, Pipe outgoing, int victim, Random random) : MemoryStream
    {
        private readonly Stream reader = incoming.Reader.AsStream();

        public bool HasChanged { get; private set; }

        public override ValueTask<int> ReadAsync(Memory<byte> buffer, CancellationToken cancellationToken = default) =>
            reader.ReadAsync(buffer, cancellationToken);

        public override async ValueTask WriteAsync(ReadOnlyMemory<byte> buffer, CancellationToken cancellationToken = default)
        {
            byte[] bytes = buffer.ToArray();
            if (victim-- == 0) bytes = [.. Fuzz.Mutate(bytes, random).Concat(new byte[bytes.Length]).Take(bytes.Length)];
            HasChanged |= !buffer.Span.SequenceEqual(bytes);
            await outgoing.Writer.WriteAsync(bytes, cancellationToken);
        }

        protected override void Dispose(bool disposing)
        {
            outgoing.Writer.Complete();
            base.Dispose(disposing);
        }
    }
}
