using System.Net;
using System.Net.Sockets;
using Skein.Collectives.Connections;
using Skein.Collectives.Transports;
using Skein.Collectives.Transports.Tcp;

namespace Skein.Collectives.Tests.Rendezvous;

/// <summary>An encrypted stream whose other end is a plain socket that speaks <see cref="ReferenceRecords"/>.</summary>
public sealed class EncryptedStreamTests : IDisposable
{
    private static readonly TimeSpan Patience = TimeSpan.FromMinutes(2);
    private static readonly byte[] SendKey = Bytes(1, 32);
    private static readonly byte[] ReceiveKey = Bytes(2, 32);
    private static readonly byte[] First = "the first record"u8.ToArray();
    private static readonly byte[] Second = "the second record"u8.ToArray();

    private readonly Socket other;
    private readonly EncryptedStream stream;

    public EncryptedStreamTests()
    {
        using var listener = new TcpListener(IPAddress.Loopback, 0);
        listener.Start();
        var own = new Socket(SocketType.Stream, ProtocolType.Tcp) { NoDelay = true, SendBufferSize = 4096 };
        own.Connect(listener.LocalEndpoint);
        other = listener.AcceptSocket();
        stream = new EncryptedStream(own, SendKey, ReceiveKey);
    }

    public static MatrixTheoryData<string, bool> Alterations => new(
        ["length", "ciphertext", "tag", "replayed", "dropped", "reflected", "empty", "negative", "too long", "huge"], [false, true]);

    public void Dispose()
    {
        stream.Dispose();
        other.Dispose();
    }

    [Fact]
    public async Task Partial_writes_to_a_tiny_socket_buffer_leave_nothing_to_flush()
    {
        byte[][] messages = [.. new[] { 1, 40, 41, 16_424, 16_425, 65_576, 65_577, 300_000 }.Select(static size => Bytes(size, size))];
        var wire = new MemoryStream();
        Task draining = Task.Run(() => new NetworkStream(other).CopyToAsync(wire));
        stream.Socket.Blocking = false;
        await Task.Run(() => Array.ForEach(messages, Write)).WaitAsync(Patience);
        stream.Dispose();
        await draining.WaitAsync(Patience);
        Assert.Equal(messages.SelectMany(static message => message).ToArray(), ReferenceRecords.Decrypt(SendKey, wire.ToArray()));

        void Write(byte[] message)
        {
            for (int done = 0; done < message.Length; done += stream.TryWrite(Header(done), message.AsSpan(done + Header(done).Length)))
            {
                stream.Poll(-1, SelectMode.SelectWrite);
            }

            ReadOnlySpan<byte> Header(int done) => message.AsSpan(done, Math.Clamp(40 - done, 0, message.Length - done));
        }
    }

    [Theory]
    [InlineData(1, 100_000)]
    [InlineData(7, 3)]
    [InlineData(4_097, 65_535)]
    [InlineData(1_000_000, 1)]
    [InlineData(1_000_000, 65_536)]
    [InlineData(1_000_000, 1_000_000)]
    public void Records_are_reassembled_from_fragments_of_any_size_for_reads_of_any_size(int fragment, int read)
    {
        int[] sizes = [1, 4_075, 65_536, 2, 65_535, 65_536, 65_536, 65_536, 65_536, 65_536, 65_536, 65_536, 65_536, 9];
        byte[][] contents = [.. sizes.Select(static (size, number) => Bytes(number, size))];
        ReadOnlySpan<byte> wire = [.. contents.SelectMany(static (content, n) => ReferenceRecords.Encrypt(ReceiveKey, n, content))];
        using var reader = new RecordReader(ReceiveKey);
        var received = new MemoryStream();
        byte[] buffer = new byte[read];
        while (!wire.IsEmpty)
        {
            Span<byte> space = reader.Space().Span;
            int count = Math.Min(Math.Min(fragment, space.Length), wire.Length);
            wire[..count].CopyTo(space);
            wire = wire[count..];
            reader.Advance(count);
            while (reader.IsReady) received.Write(buffer, 0, reader.Read(buffer));
        }

        Assert.False(reader.IsInRecord);
        Assert.Equal(contents.SelectMany(static content => content).ToArray(), received.ToArray());
    }

    [Theory]
    [MemberData(nameof(Alterations))]
    public async Task An_altered_record_is_never_delivered_and_ends_the_connection(string alteration, bool asynchronous)
    {
        byte[] first = ReferenceRecords.Encrypt(ReceiveKey, 0, First), second = ReferenceRecords.Encrypt(ReceiveKey, 1, Second);
        byte[] third = ReferenceRecords.Encrypt(ReceiveKey, 2, Second);
        byte[] altered = alteration switch
        {
            "length" => Flip(0),
            "ciphertext" => Flip(second.Length - 17),
            "tag" => Flip(second.Length - 1),
            "replayed" => first,
            "dropped" => third,
            "reflected" => ReferenceRecords.Encrypt(SendKey, 1, Second),
            "empty" => ReferenceRecords.Encrypt(ReceiveKey, 1, []),
            "negative" => BitConverter.GetBytes(-1),
            "too long" => BitConverter.GetBytes(65_537),
            _ => BitConverter.GetBytes(int.MaxValue),
        };
        other.Send([.. first, .. altered, .. second, .. third]);

        byte[] buffer = new byte[1000];
        Assert.Equal(First, buffer[..await ReadAsync()]);
        await Assert.ThrowsAsync<InvalidRecordException>(ReadAsync);
        await Assert.ThrowsAsync<InvalidRecordException>(ReadAsync);
        Assert.Equal(-1, buffer.AsSpan().IndexOf("second"u8));
        Assert.True(await Sockets.IsClosedByPeerAsync(other));

        byte[] Flip(int at) => [.. second[..at], (byte)(second[at] ^ 1), .. second[(at + 1)..]];

        Task<int> ReadAsync() =>
            (asynchronous ? stream.ReadAsync(buffer).AsTask() : Task.Run(() => stream.Read(buffer))).WaitAsync(Patience);
    }

    [Theory]
    [InlineData(1)]
    [InlineData(4)]
    [InlineData(35)]
    public async Task A_truncated_record_is_an_error_that_names_the_peer(int length)
    {
        using var transport = new TcpTransport(0, [true, true, true], static (_, _) => throw new InvalidOperationException());
        transport.Adopt(2, stream);
        other.Send(ReferenceRecords.Encrypt(ReceiveKey, 0, First)[..length]);
        other.Shutdown(SocketShutdown.Send);
        var error = await Assert.ThrowsAsync<PeerUnreachable>(() => Task.Run(() =>
        {
            while (transport.TryReceive(2, default, new byte[100]) == 0) transport.Wait([], [2], 20);
        }).WaitAsync(Patience));
        Assert.Equal(2, error.Peer);
        Assert.Contains("in the middle of an encrypted record", error.Message);
    }

    [Fact]
    public async Task Waits_return_for_bytes_that_have_left_the_socket_but_are_not_read_yet()
    {
        using var transport = new TcpTransport(0, [true, true], static (_, _) => throw new InvalidOperationException());
        transport.Adopt(1, stream);
        other.Send([.. ReferenceRecords.Encrypt(ReceiveKey, 0, First), .. ReferenceRecords.Encrypt(ReceiveKey, 1, Second)]);
        byte[] received = new byte[First.Length + Second.Length];
        await Task.Run(() =>
        {
            for (int done = 0; done < received.Length; done += transport.TryReceive(1, default, received.AsSpan(done, 1)))
            {
                transport.Wait([], [1], int.MaxValue);
                stream.Poll(-1, SelectMode.SelectRead);
            }
        }).WaitAsync(Patience);
        Assert.Equal([.. First, .. Second], received);
        Assert.False(stream.Poll(0, SelectMode.SelectRead));
    }

    [Fact]
    public async Task Cancelled_and_empty_reads_lose_no_bytes()
    {
        byte[] record = ReferenceRecords.Encrypt(ReceiveKey, 0, First), buffer = new byte[100];
        other.Send(record[..10]);
        using var cancel = new CancellationTokenSource();
        Task<int> cancelled = stream.ReadAsync(buffer, cancel.Token).AsTask();
        await cancel.CancelAsync();
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => cancelled.WaitAsync(Patience));

        // HttpClient waits for data with an empty read.
        Task<int> empty = stream.ReadAsync(Memory<byte>.Empty).AsTask();
        Assert.False(empty.IsCompleted);
        other.Send(record[10..]);
        Assert.Equal(0, await empty.WaitAsync(Patience));
        Assert.Equal(First, buffer[..await stream.ReadAsync(buffer)]);
    }

    [Fact]
    public void Established_connections_do_not_allocate()
    {
        using var peer = new EncryptedStream(other, ReceiveKey, SendKey);
        other.Blocking = stream.Socket.Blocking = false;
        byte[] sent = Bytes(3, 600_000), received = new byte[sent.Length];

        // The buffers grow a few times, depending on how the kernel cuts the stream.
        long min = long.MaxValue;
        for (int round = 0; round < 20 && min > 0; round++)
        {
            long before = GC.GetAllocatedBytesForCurrentThread();
            for (int written = 0, read = 0; read < sent.Length; read += stream.TryRead(received.AsSpan(read)))
            {
                if (written < sent.Length) written += peer.TryWrite(sent.AsSpan(written));
            }

            min = Math.Min(min, GC.GetAllocatedBytesForCurrentThread() - before);
        }

        Assert.Equal(0, min);
        Assert.Equal(sent, received);
    }

    private static byte[] Bytes(int seed, int length)
    {
        byte[] bytes = new byte[length];
        new Random(seed).NextBytes(bytes);
        return bytes;
    }
}
