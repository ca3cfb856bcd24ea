using System.Collections.Concurrent;
using System.Runtime.InteropServices;
using System.Text;
using Skein.Collectives;
using Skein.Collectives.Connections;
using Skein.Collectives.Membership;
using Skein.Training.LibTorch;

namespace Skein.Workloads.Recovery;

/// <summary>
/// Lets the ranks of a job ask each other for samples at any time, without a collective. A connection carries one request at a time, and
/// has a thread on the owner, so a long training step delays no answer. Thread-safe.
/// </summary>
/// <remarks>A message is a 32-bit length and its bytes. A negative length is the complement of that of an error's text.</remarks>
internal sealed class SampleLinks : IDisposable
{
    public const string Training = "samples";

    private const int MaxMessageBytes = 1 << 30;

    private readonly Communicator communicator;
    private readonly string name;
    private readonly Func<long[], byte[]> read;
    private readonly ConcurrentStack<PeerStream>[] idle;
    private readonly CancellationTokenRegistration onFailure;
    private readonly Lock gate = new();
    private readonly List<PeerStream> streams = [];
    private readonly List<Task> servers = [];
    private bool isClosed;

    /// <param name="group">All ranks of the job.</param>
    /// <param name="read">Returns the bytes of samples that this rank owns. Thread-safe.</param>
    /// <param name="name">Tells a rank's instances apart, one for each dataset.</param>
    public SampleLinks(ProcessGroup group, Func<long[], byte[]> read, string name = Training)
    {
        communicator = group.Communicator;
        this.read = read;
        this.name = name;
        idle = [.. Enumerable.Range(0, communicator.WorldSize).Select(static _ => new ConcurrentStack<PeerStream>())];
        onFailure = communicator.Failed.Register(Close);
        communicator.AcceptLinks(name, (_, stream) => StartServing(stream));
    }

    /// <summary>Returns each rank's bytes of the samples that are wanted from it.</summary>
    /// <exception cref="SkeinException">An owner is lost or has not answered in time, which ends the job.</exception>
    /// <exception cref="IOException">An owner cannot read its samples.</exception>
    public byte[][] Fetch(long[][] wanted)
    {
        communicator.ThrowIfFailed();
        var asked = new PeerStream?[wanted.Length];
        for (int owner = 0; owner < wanted.Length; owner++)
        {
            if (owner != communicator.Rank && wanted[owner].Length > 0) asked[owner] = Ask(owner, wanted[owner]);
        }

        byte[][] replies = [.. wanted.Select(static _ => Array.Empty<byte>())];
        if (wanted[communicator.Rank].Length > 0) replies[communicator.Rank] = read(wanted[communicator.Rank]);
        for (int owner = 0; owner < wanted.Length; owner++)
        {
            if (asked[owner] is { } stream) replies[owner] = AwaitReply(owner, stream);
        }

        return replies;
    }

    /// <summary>Fails the job, and with it all current and future requests, so that this rank can save alone.</summary>
    public void Abandon(string reason) => communicator.Abandon(reason);

    /// <summary>Stops serving, and waits until nothing reads this rank's samples.</summary>
    public void Dispose()
    {
        onFailure.Dispose();
        Close();
        Task.WaitAll([.. servers], communicator.Options.Timeout);
    }

    private static bool IsBroken(Exception error) => error is IOException or ObjectDisposedException;

    private static void Send(PeerStream stream, ReadOnlySpan<byte> bytes, bool isError) =>
        stream.Write([.. BitConverter.GetBytes(isError ? ~bytes.Length : bytes.Length), .. bytes]);

    private static (byte[] Bytes, bool IsError) Receive(PeerStream stream)
    {
        Span<byte> header = stackalloc byte[sizeof(int)];
        stream.ReadExactly(header);
        int length = BitConverter.ToInt32(header);
        int size = length < 0 ? ~length : length;
        if (size > MaxMessageBytes) throw new IOException($"a message of {size:N0} bytes exceeds the limit of 1 GiB: lower --batch-size");
        var bytes = new byte[size];
        stream.ReadExactly(bytes);
        return (bytes, length < 0);
    }

    private PeerStream Ask(int owner, long[] samples)
    {
        if (!idle[owner].TryPop(out PeerStream? stream))
        {
            stream = Adopt(communicator.OpenLink(name, communicator.Rank, owner, communicator.Options.Timeout));
        }

        Guard(owner, () => Send(stream, MemoryMarshal.AsBytes(samples.AsSpan()), isError: false));
        return stream;
    }

    private byte[] AwaitReply(int owner, PeerStream stream)
    {
        (byte[] Bytes, bool IsError) reply = ([], false);
        Guard(owner, () => reply = Receive(stream));
        idle[owner].Push(stream);
        if (reply.IsError) throw new IOException($"rank {owner} cannot read its samples: {Encoding.UTF8.GetString(reply.Bytes)}");
        return reply.Bytes;
    }

    private void Guard(int owner, Action transfer)
    {
        TimeSpan limit = communicator.Options.Timeout;
        using var deadline = new Timer(_ => GiveUp(), null, limit, Timeout.InfiniteTimeSpan);
        try
        {
            transfer();
        }
        catch (Exception error) when (IsBroken(error))
        {
            throw communicator.Fail(communicator.Unreachable(owner, error.Message, "a request for samples"));
        }

        void GiveUp() => Abandon(
            $"rank {communicator.Rank} waited {limit.TotalSeconds:0.###} s for samples from rank {owner}: "
            + "if its storage is that slow, raise "
            + "SKEIN_TIMEOUT_SECONDS");
    }

    private PeerStream Adopt(PeerStream stream)
    {
        stream = communicator.Link?.Carry(stream) ?? stream;
        lock (gate)
        {
            if (isClosed) stream.Dispose();
            else streams.Add(stream);
        }

        return stream;
    }

    private void StartServing(PeerStream accepted)
    {
        PeerStream stream = Adopt(accepted);
        lock (gate)
        {
            if (isClosed) return;
            servers.Add(Task.Factory.StartNew(
                () => Serve(stream), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default));
        }
    }

    private void Serve(PeerStream stream)
    {
        using var alone = IntraOpThreads.Use(1);
        try
        {
            while (true)
            {
                (byte[] reply, bool isError) = Answer(Receive(stream).Bytes);
                Send(stream, reply, isError);
            }
        }
        catch (Exception error) when (IsBroken(error))
        {
            // One of the two ranks has finished or failed.
        }
    }

    private (byte[] Bytes, bool IsError) Answer(byte[] request)
    {
        try
        {
            return (read([.. MemoryMarshal.Cast<byte, long>(request)]), false);
        }
        catch (Exception error)
        {
            // The rank that has asked ends the job with it.
            return (Encoding.UTF8.GetBytes(error.Message), true);
        }
    }

    private void Close()
    {
        lock (gate)
        {
            isClosed = true;
            foreach (PeerStream stream in streams) stream.Dispose();
            streams.Clear();
        }
    }
}
