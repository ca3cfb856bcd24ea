using System.Collections.Concurrent;
using System.Runtime.CompilerServices;
using System.Text;
using Skein.ParameterServer.Client;
using Skein.ParameterServer.Optimizers;
using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Tables;

namespace Skein.ParameterServer.Shards;

/// <summary>
/// A shard's side of one peer's stream: a thread that reads requests, gradients into staging memory, and one that
/// writes answers, parameters straight from where they live.
/// </summary>
internal sealed unsafe class ShardConnection : IDisposable
{
    /// <summary>The largest piece of optimizer or table state, in either direction.</summary>
    public const int MaximumStateBytes = 32 << 20;

    private const int MaximumLayoutBytes = 16 << 20;
    private const int MaximumRows = 1 << 22;
    private const int MaxOverhead = 64;
    private const int MaximumRowValues = int.MaxValue / sizeof(float);
    private static readonly TimeSpan ToSayWhy = TimeSpan.FromSeconds(2);

    private readonly DataConnection stream;
    private readonly Action<ShardRequest> received;
    private readonly Action<ShardConnection> closed;
    private readonly GradientDecoder? decode;
    private readonly BlockingCollection<Answer> answers = [];
    private readonly SemaphoreSlim credit;
    private readonly Thread writer;
    private readonly Thread reader;
    private Staging? staging;
    private StagedPush? begun;

    /// <param name="stream">Owned from now on.</param>
    /// <param name="hello">Who is at the other side.</param>
    /// <param name="pushes">How many pushes of this peer may be in memory at once; reading waits for room.</param>
    /// <param name="received">Called on the reading thread for each request.</param>
    /// <param name="closed">Called once, when nothing more comes.</param>
    /// <param name="decode">Reads gradients that are compressed; null: there are none.</param>
    public ShardConnection(
        DataConnection stream, PeerHello hello, int pushes, Action<ShardRequest> received, Action<ShardConnection> closed,
        GradientDecoder? decode)
    {
        this.stream = stream;
        this.received = received;
        this.closed = closed;
        this.decode = decode;
        Hello = hello;
        credit = new SemaphoreSlim(pushes);
        writer = new Thread(Write) { IsBackground = true, Name = $"shard-write-{hello.Worker}" };
        writer.Start();
        reader = new Thread(Read) { IsBackground = true, Name = $"shard-read-{hello.Worker}" };
        reader.Start();
    }

    public PeerHello Hello { get; }

    public bool FromPrimary => Hello.Worker == PeerHello.Primary;

    public long BytesReceived => stream.BytesReceived;

    public long BytesSent => stream.BytesSent;

    /// <summary>Lets pushes be read from now on: the shape of the shard is known.</summary>
    public void Open(ShardLayout layout, StagingPool pool) => Volatile.Write(ref staging, new Staging(layout, pool));

    public void Send(in MessageHeader header, byte[] payload) => Enqueue(new Answer(header, payload, null));

    /// <summary>Sends values, if there are any, from memory that outlives the connection.</summary>
    public void Send(in MessageHeader header, ParameterValues? values) => Enqueue(new Answer(header, null, values));

    public void Refuse(in MessageHeader request, string reason, MessageKind kind = MessageKind.Refused)
    {
        byte[] text = Encoding.UTF8.GetBytes(reason);
        Send(new MessageHeader { Kind = kind, Sequence = request.Sequence, PayloadBytes = text.Length }, text);
    }

    public void Dispose()
    {
        answers.CompleteAdding();
        stream.Dispose();
    }

    /// <summary>Waits, after <see cref="Dispose"/>, until neither thread touches the shard's memory any more.</summary>
    public bool Join(TimeSpan limit) => writer.Join(limit) && reader.Join(limit);

    private void Enqueue(Answer answer)
    {
        try
        {
            answers.Add(answer);
        }
        catch (InvalidOperationException)
        {
            // Closed meanwhile: the peer no longer waits.
        }
    }

    private void Write()
    {
        try
        {
            foreach (Answer answer in answers.GetConsumingEnumerable())
            {
                stream.Write(answer.Header);
                if (answer.Payload is { } bytes) stream.Write(bytes);
                answer.Values?.WriteTo(stream);
                if (answers.Count == 0) stream.Flush();
            }
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            stream.Dispose();
        }
    }

    private void Read()
    {
        MessageHeader header = default;
        try
        {
            while (true)
            {
                header = stream.ReadHeader();
                if (!FromPrimary) header.Worker = Hello.Worker;
                if (header.Kind == MessageKind.PushAhead) ReadAhead(header);
                else received(ReadRequest(header));
            }
        }
        catch (Exception error) when (error is InvalidDataException or OutOfMemoryException)
        {
            // Where the next message begins in the stream is not known any more.
            Refuse(header, error.Message);
            answers.CompleteAdding();
            writer.Join(ToSayWhy);
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            // The peer is gone, or this side closed.
        }

        begun?.Release();
        Dispose();
        closed(this);
    }

    private ShardRequest ReadRequest(in MessageHeader header)
    {
        switch (header.Kind)
        {
            case MessageKind.Open:
                Require(header.PayloadBytes is > 0 and <= MaximumLayoutBytes, header, $"1 to {MaximumLayoutBytes} bytes of layout");
                return new ShardRequest(header, this) { Layout = ShardLayout.Parse(stream.ReadPayload(header, MaximumLayoutBytes)) };
            case MessageKind.Initialize or MessageKind.Push:
                StagedPush push = ReadPush(header);
                return new ShardRequest(push.Header, this) { Push = push };
            case MessageKind.Pull or MessageKind.PullRows:
                return new ShardRequest(header, this) { Rows = ReadAsked(header) };
            case MessageKind.PullState or MessageKind.PushState:
                Require(header.PayloadBytes is >= 0 and <= MaximumStateBytes, header, $"up to {MaximumStateBytes} bytes of state");
                Require(
                    header.Chunk >= 0 || header.Tables < Opened(header).Layout.Tables.Count, header,
                    $"one of {Opened(header).Layout.Tables.Count} tables");
                return new ShardRequest(header, this) { State = stream.ReadPayload(header, MaximumStateBytes) };
            case MessageKind.SetRules:
                int bytes = Opened(header).Layout.Slices.Count * Unsafe.SizeOf<ParameterRule>();
                Require(header.PayloadBytes == bytes, header, $"{bytes} bytes");
                return new ShardRequest(header, this) { State = stream.ReadPayload(header, bytes) };
            case MessageKind.Leave or MessageKind.Return or MessageKind.PullNorm or MessageKind.PushNorm:
                Require(header.PayloadBytes == 0, header, "no payload");
                return new ShardRequest(header, this);
            default:
                throw new InvalidDataException(
                    $"received a message of unknown kind {(byte)header.Kind}; check that all processes run the same version of Skein");
        }
    }

    private Staging Opened(in MessageHeader header) => Volatile.Read(ref staging)
        ?? throw new InvalidDataException($"received a {header.Kind} message before the worker sent its parameter layout");

    private void ReadAhead(in MessageHeader header)
    {
        Staging known = Opened(header);
        int slices = known.Layout.Slices.Count;
        Require(header.Chunk >= 0 && header.Chunk < slices, header, $"one of {slices} slices");
        var present = new byte[slices];
        present[header.Chunk] = 1;
        begun ??= Rent(known);
        if (begun.Ahead.Length == 0) begun.Ahead = new bool?[slices];
        long left = header.PayloadBytes;
        begun.Ahead[header.Chunk] = ReadDense(known.Layout, present, begun, header, ref left);
        Require(left == 0, header, $"{header.PayloadBytes - left} bytes of values");
    }

    private StagedPush Rent(Staging known)
    {
        credit.Wait();
        StagedPush push = known.Pool.Rent();
        push.Released = () => credit.Release();
        return push;
    }

    /// <returns>Whether all values are finite.</returns>
    private bool ReadDense(ShardLayout layout, byte[] present, StagedPush push, in MessageHeader header, ref long left)
    {
        if (header.Flags.HasFlag(MessageFlags.Encoded)) return ReadEncoded(layout, present, push, header, ref left);
        long dense = layout.BytesOf(present);
        left -= dense;
        Require(left >= 0, header, $"{dense} bytes of values");
        bool finite = true;
        foreach ((long start, int length) in layout.Places(present))
        {
            // Each chunk is checked while it is in the cache.
            Span<float> chunk = push.Dense(start, length);
            stream.Read(MemoryMarshal.AsBytes(chunk));
            finite &= Finite.All(chunk);
        }

        return finite;
    }

    private bool ReadEncoded(ShardLayout layout, byte[] present, StagedPush push, in MessageHeader header, ref long left)
    {
        Require(decode is not null, header, "values that are not compressed");
        bool finite = true;
        long start = 0;
        foreach ((int index, ParameterSlice slice) in layout.Slices.Index())
        {
            Span<float> gradient = push.Dense(start, slice.Length);
            start += slice.Length;
            if (!ShardLayout.Has(present, index)) continue;
            int length = ReadArray<int>(1, header, ref left)[0];
            long whole = (long)slice.Length * sizeof(float);
            Require(length >= 0 && length <= whole + MaxOverhead, header, $"{whole} bytes of '{slice.Parameter}' or fewer");
            if (length == 0)
            {
                left -= whole;
                Require(left >= 0, header, $"{whole} bytes of '{slice.Parameter}'");
                stream.Read(MemoryMarshal.AsBytes(gradient));
            }
            else
            {
                decode!(ReadArray<byte>(length, header, ref left), gradient);
            }

            finite &= Finite.All(gradient);
        }

        return finite;
    }

    /// <summary>Takes in what came ahead of a push, as if it were in it.</summary>
    /// <returns>The slices that follow.</returns>
    private static byte[] TakeAhead(StagedPush push, ShardLayout layout)
    {
        byte[] following = [.. push.Present];
        for (int i = 0; i < following.Length; i++)
        {
            if (push.Present[i] != ShardLayout.SentAhead) continue;
            bool? finite = push.Ahead.Length > 0 ? push.Ahead[i] : null;
            Require(finite is not null, push.Header, $"the gradients of '{layout.Slices[i].Parameter}'");
            push.Finite &= finite == true;
            (push.Present[i], following[i]) = (1, 0);
        }

        return following;
    }

    private StagedPush ReadPush(in MessageHeader header)
    {
        Staging known = Opened(header);
        long left = header.PayloadBytes;
        bool partial = header.Flags.HasFlag(MessageFlags.Partial);
        Require(!partial || header.Kind == MessageKind.Push, header, "all values");
        StagedPush push = begun ?? Rent(known);
        begun = null;
        push.Header = header;
        try
        {
            if (header.Flags.HasFlag(MessageFlags.Clipped)) push.Clipping = ReadClipping(header, ref left);
            if (partial) push.Present = ReadArray<byte>(known.Layout.Slices.Count, header, ref left);
            long prefixBytes = header.PayloadBytes - left;
            byte[] following = TakeAhead(push, known.Layout);
            push.Finite &= ReadDense(known.Layout, following, push, header, ref left);
            // A backup gets all values as they are.
            push.Header = header with
            {
                Flags = header.Flags & ~MessageFlags.Encoded,
                PayloadBytes = prefixBytes + known.Layout.BytesOf(push.Present) + left,
            };
            for (int i = 0; i < header.Tables; i++) push.Sparse.Add(ReadSparse(known.Layout, header, push, ref left));
            Require(left == 0, header, $"{header.PayloadBytes - left} bytes");
            return push;
        }
        catch
        {
            push.Release();
            throw;
        }
    }

    private PushClipping ReadClipping(in MessageHeader header, ref long left)
    {
        PushClipping clipping = ReadArray<PushClipping>(1, header, ref left)[0];
        if (clipping is { MaxNorm: >= 0, MaxValue: >= 0 }) return clipping;
        throw new InvalidDataException(
            $"worker {header.Worker} clips gradients to norm {clipping.MaxNorm} and value {clipping.MaxValue}: both must be at least 0");
    }

    private SparseGradient ReadSparse(ShardLayout layout, in MessageHeader header, StagedPush push, ref long left)
    {
        (int table, long[] ids) = ReadIds(layout, header, ref left);
        if (ids.Distinct().Count() != ids.Length)
        {
            throw new InvalidDataException(
                $"worker {header.Worker} pushed a row of table '{layout.Tables[table].Name}' twice; the rows in one push must be distinct");
        }

        float[] rows = ReadArray<float>(ids.Length * layout.Tables[table].Dimension, header, ref left);
        push.Finite &= Finite.All(rows);
        return new SparseGradient(table, ids, rows);
    }

    private (int Table, long[] Ids)[] ReadAsked(in MessageHeader header)
    {
        long left = header.PayloadBytes, values = 0;
        var asked = new (int Table, long[] Ids)[header.Tables];
        for (int i = 0; i < asked.Length; i++)
        {
            ShardLayout layout = Opened(header).Layout;
            asked[i] = ReadIds(layout, header, ref left);
            values += (long)asked[i].Ids.Length * layout.Tables[asked[i].Table].Dimension;
            Require(values <= MaximumRowValues, header, $"rows of at most {MaximumRowValues} values");
        }

        Require(left == 0, header, $"{header.PayloadBytes - left} bytes");
        return asked;
    }

    private (int Table, long[] Ids) ReadIds(ShardLayout layout, in MessageHeader header, ref long left)
    {
        int[] shape = ReadArray<int>(2, header, ref left);
        Require(shape[0] >= 0 && shape[0] < layout.Tables.Count, header, $"one of {layout.Tables.Count} tables, not table {shape[0]}");
        Require(shape[1] is >= 0 and <= MaximumRows, header, $"up to {MaximumRows} rows, not {shape[1]}");
        TableSpec table = layout.Tables[shape[0]];
        Require((long)shape[1] * table.Dimension <= MaximumRowValues, header, $"rows of at most {MaximumRowValues} values");
        long[] ids = ReadArray<long>(shape[1], header, ref left);
        foreach (long id in ids)
        {
            if (id >= 0 && id < table.Rows) continue;
            string did = header.Kind == MessageKind.Push ? "pushed" : "asked for";
            throw new InvalidDataException(
                $"table '{table.Name}' has rows 0 to {table.Rows - 1}, but worker {header.Worker} {did} row {id}");
        }

        return (shape[0], ids);
    }

    private T[] ReadArray<T>(int count, in MessageHeader header, ref long left)
        where T : unmanaged
    {
        left -= (long)count * sizeof(T);
        Require(left >= 0, header, $"{count} more elements of {sizeof(T)} bytes");
        var array = new T[count];
        stream.Read(MemoryMarshal.AsBytes(array.AsSpan()));
        return array;
    }

    private static void Require(bool condition, in MessageHeader header, string expected)
    {
        if (!condition)
        {
            throw new InvalidDataException(
                $"worker {header.Worker} sent a {header.Kind} with {header.PayloadBytes} bytes of payload, but the server expected "
                + $"{expected}; the worker's model differs from the job's");
        }
    }

    private sealed record Staging(ShardLayout Layout, StagingPool Pool);

    private readonly record struct Answer(MessageHeader Header, byte[]? Payload, ParameterValues? Values);
}
