using System.Net;
using System.Net.Sockets;
using System.Runtime.InteropServices;
using Skein.Collectives.Connections;
using Skein.ParameterServer.Client;
using Skein.ParameterServer.Shards;
using Skein.ParameterServer.Tables;
using Skein.ParameterServer.Wire;
using Skein.TestKit;

namespace Skein.ParameterServer.Tests.Shards;

/// <summary>Seeded fuzzing of the parsers of the protocol between workers and shards.</summary>
[Trait("Tier", "Full")]
public sealed class ProtocolFuzzTests : IDisposable
{
    private static readonly ShardLayout Layout = new([new("w", 0, 3, 0), new("b", 0, 1, 0)], [new TableSpec("items", 10, 2, 0, 0)]);

    private readonly TcpListener listener = new(IPAddress.Loopback, 0);

    public ProtocolFuzzTests() => listener.Start();

    public void Dispose() => listener.Dispose();

    [Fact]
    public void Layouts() => Fuzz.Run([Layout.ToBytes()], 2000, static bytes =>
    {
        ShardLayout layout = ShardLayout.Parse(bytes);
        Assert.All(layout.Slices, static slice => Assert.True(slice is { Parameter: not null, Start: >= 0, Length: >= 0 }));
        Assert.All(layout.Tables, static table => Assert.True(table is { Name: not null, Rows: > 0, Dimension: > 0 }));
        Assert.Null(layout.Difference(ShardLayout.Parse(layout.ToBytes())));
    });

    [Fact]
    public void Hellos() => Fuzz.Run(
        [new PeerHello(1, 2, Guid.AllBitsSet).ToBytes()], 300, static bytes => Assert.Equal(bytes, PeerHello.Parse(bytes).ToBytes()));

    [Fact]
    public void Rows_of_saved_tables() => Fuzz.Run(
        [new UpdatedRows([1, 2], [3, 4], [5, 6, 7, 8]).ToBytes()], 300,
        static bytes => Assert.Equal(bytes, UpdatedRows.Parse(bytes, 2).ToBytes()),
        static error => error.GetType() == typeof(ArgumentException));

    [Fact]
    public void Answers_with_state() => Fuzz.Run([Message(new() { Kind = MessageKind.State }, new byte[40])], 300, bytes =>
    {
        using Socket peer = Connect(bytes, out DataConnection stream);
        using (stream)
        {
            MessageHeader header = stream.ReadHeader();
            Assert.Equal(header.PayloadBytes, stream.ReadPayload(header, 1000).Length);
        }
    }, static error => error is InvalidDataException or IOException);

    // An exception that the reading thread does not handle ends the process, as it would end a server.
    [Fact]
    public void Requests()
    {
        byte[] ids = [.. Bytes(0, 2), .. Bytes(4L, 9L)];
        byte[][] valid =
        [
            Message(new() { Kind = MessageKind.Open }, Layout.ToBytes()),
            Message(new() { Kind = MessageKind.Initialize }, new byte[16]),
            Message(new() { Kind = MessageKind.Push, Tables = 1 }, [.. new byte[16], .. ids, .. new byte[16]]),
            Message(new() { Kind = MessageKind.Push, Flags = MessageFlags.Encoded }, [.. Bytes(3), 1, 2, 3, .. Bytes(0), .. Bytes(1f)]),
            [
                .. Message(new() { Kind = MessageKind.PushAhead, Chunk = 1 }, new byte[4]),
                .. Message(new() { Kind = MessageKind.Push, Flags = MessageFlags.Partial }, [1, ShardLayout.SentAhead, .. new byte[12]]),
            ],
            Message(new() { Kind = MessageKind.PullRows, Tables = 1 }, ids),
            Message(new() { Kind = MessageKind.PushState, Chunk = -1 }, new byte[24]),
            Message(new() { Kind = MessageKind.SetRules }, Bytes(default(ParameterRule), default(ParameterRule))),
            Message(new() { Kind = MessageKind.Push, Flags = MessageFlags.Clipped }, [.. Bytes(new PushClipping(1, 2)), .. new byte[16]]),
            Message(new() { Kind = MessageKind.Leave }, []),
        ];
        using var pool = new StagingPool(Layout.DenseLength);
        Fuzz.Run(valid, 600, bytes =>
        {
            List<ShardRequest> requests = Receive(bytes, pool);
            if (requests.Count == 0) throw new InvalidDataException("refused or incomplete");
            Assert.InRange(requests.Sum(static request => request.State.Length), 0, bytes.Length);
            Assert.All(requests, static request => Assert.InRange(request.Header.Kind, MessageKind.Open, MessageKind.PushNorm));
        });
    }

    private static byte[] Bytes<T>(params T[] values) where T : unmanaged => MemoryMarshal.AsBytes(values.AsSpan()).ToArray();

    private static byte[] Message(MessageHeader header, byte[] payload) =>
        [.. Bytes(header with { PayloadBytes = payload.Length }), .. payload];

    private List<ShardRequest> Receive(byte[] bytes, StagingPool pool)
    {
        var (requests, rows) = (new List<ShardRequest>(), new List<(int Table, long[] Ids)>());
        using var closed = new ManualResetEventSlim();
        using Socket peer = Connect(null, out DataConnection stream);
        using var connection = new ShardConnection(stream, default, 1, Take, _ => closed.Set(), static (_, gradient) => gradient.Clear());
        connection.Open(Layout, pool);
        peer.Send(bytes);
        EndSending(peer);
        Assert.True(connection.Join(ServerJob.Limit) && closed.IsSet);
        Assert.All(rows, static row => Assert.True(row.Table == 0 && row.Ids.All(static id => id is >= 0 and < 10)));
        return requests;

        void Take(ShardRequest request)
        {
            requests.Add(request);
            rows.AddRange(request.Rows.Concat(request.Push?.Sparse.Select(static sparse => (sparse.Table, sparse.Ids)) ?? []));
            request.Push?.Release();
        }
    }

    private static void EndSending(Socket peer)
    {
        try
        {
            peer.Shutdown(SocketShutdown.Send);
        }
        catch (SocketException)
        {
            // The other side has already refused the message and closed.
        }
    }

    private Socket Connect(byte[]? sent, out DataConnection stream)
    {
        var peer = new Socket(AddressFamily.InterNetwork, SocketType.Stream, ProtocolType.Tcp);
        peer.Connect(listener.LocalEndpoint);
        stream = new DataConnection(new PeerStream(listener.AcceptSocket()));
        if (sent is null) return peer;
        peer.Send(sent);
        EndSending(peer);
        return peer;
    }
}
