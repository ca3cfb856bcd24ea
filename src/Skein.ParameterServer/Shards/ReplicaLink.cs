using System.Collections.Concurrent;
using System.Text;

namespace Skein.ParameterServer.Shards;

/// <summary>
/// A primary's stream to its backup: everything that changes the shard's state, in the order in which the primary
/// applied it (chain replication, van Renesse and Schneider 2004, with a chain of two).
/// </summary>
internal sealed class ReplicaLink : IDisposable
{
    private readonly DataConnection stream;
    private readonly Func<ShardLayout> layout;
    private readonly Action<long> acknowledged;
    private readonly Action<string> lost;
    private readonly BlockingCollection<(MessageHeader Header, byte[]? Payload, StagedPush? Push)> queue = [];

    /// <param name="stream">Connected to the backup; owned from now on.</param>
    /// <param name="layout">Returns the shape of pushes, which is known before the first of them.</param>
    /// <param name="acknowledged">Called on a thread of the link with the number of the newest message that the backup has.</param>
    /// <param name="lost">Called, perhaps twice, when the backup cannot be reached any more.</param>
    public ReplicaLink(DataConnection stream, Func<ShardLayout> layout, Action<long> acknowledged, Action<string> lost)
    {
        this.stream = stream;
        this.layout = layout;
        this.acknowledged = acknowledged;
        this.lost = lost;
        new Thread(Write) { IsBackground = true, Name = "replica-write" }.Start();
        new Thread(Read) { IsBackground = true, Name = "replica-read" }.Start();
    }

    /// <summary>The number of messages forwarded so far.</summary>
    public long Forwarded { get; private set; }

    public void Forward(MessageHeader header, byte[]? payload = null, StagedPush? push = null)
    {
        header.Sequence = ++Forwarded;
        push?.Share();
        try
        {
            queue.Add((header, payload, push));
        }
        catch (InvalidOperationException)
        {
            push?.Release();
        }
    }

    public void Dispose()
    {
        queue.CompleteAdding();
        stream.Dispose();
    }

    private void Write()
    {
        foreach ((MessageHeader header, byte[]? payload, StagedPush? push) in queue.GetConsumingEnumerable())
        {
            try
            {
                stream.Write(header);
                if (payload is not null) stream.Write(payload);
                if (push is not null) WritePush(push);
                if (queue.Count == 0) stream.Flush();
            }
            catch (Exception error) when (error is IOException or ObjectDisposedException)
            {
                lost(error.Message);
            }
            finally
            {
                push?.Release();
            }
        }
    }

    private void WritePush(StagedPush push)
    {
        if (push.Header.Flags.HasFlag(MessageFlags.Clipped)) stream.Write(push.Clipping.ToBytes());
        stream.Write(push.Present);
        foreach ((long start, int length) in layout().Places(push.Present)) stream.Write(MemoryMarshal.AsBytes(push.Dense(start, length)));

        foreach (SparseGradient sparse in push.Sparse) stream.WriteRows(sparse.Table, sparse.Ids, sparse.Rows);
    }

    private void Read()
    {
        try
        {
            while (true)
            {
                MessageHeader header = stream.ReadHeader();
                var payload = new byte[header.Kind == MessageKind.Refused ? Math.Clamp(header.PayloadBytes, 0, 4096) : 0];
                stream.Read(payload);
                if (header.Kind == MessageKind.Refused)
                {
                    lost($"the backup refused a message: {Encoding.UTF8.GetString(payload)}");
                    return;
                }

                acknowledged(header.Sequence);
            }
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            lost(error.Message);
        }
    }
}
