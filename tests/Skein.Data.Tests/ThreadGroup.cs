using System.Runtime.ExceptionServices;
using System.Text.Json;
using Skein.Data.Storage;

namespace Skein.Data.Tests;

/// <summary>A <see cref="ReadingGroup"/> whose ranks are threads.</summary>
internal sealed class ThreadGroup(int rank, byte[][] messages, Barrier barrier, CancellationToken failed)
    : ReadingGroup(rank, messages.Length)
{
    /// <summary>Returns each rank's result, or throws the lowest rank's error.</summary>
    /// <param name="size">The number of ranks.</param>
    /// <param name="body">The work of a rank.</param>
    /// <param name="ranksPerHost">Gives each host its own files; null if all ranks see the same ones.</param>
    public static T[] Run<T>(int size, Func<ReadingGroup, T> body, int? ranksPerHost = null)
    {
        using var barrier = new Barrier(size);
        using var failed = new CancellationTokenSource();
        var messages = new byte[size][];
        var results = new T[size];
        var errors = new Exception?[size];
        Thread[] threads = [.. Enumerable.Range(0, size).Select(rank => new Thread(() => Work(rank)) { IsBackground = true })];
        Array.ForEach(threads, static thread => thread.Start());
        Assert.All(threads, static thread => Assert.True(thread.Join(TimeSpan.FromMinutes(10))));
        if (errors.OfType<Exception>().MinBy(static error => error is OperationCanceledException) is { } first)
        {
            ExceptionDispatchInfo.Throw(first);
        }

        return results;

        void Work(int rank)
        {
            (int, int)? host = ranksPerHost is { } count ? (rank % count, Math.Min(count, size - rank + (rank % count))) : null;
            errors[rank] = Record.Exception(
                () => { results[rank] = body(new ThreadGroup(rank, messages, barrier, failed.Token) { Host = host }); });
            if (errors[rank] is not null) failed.Cancel();
        }
    }

    public override T[] AllGather<T>(T value) =>
        Array.ConvertAll(Share(JsonSerializer.SerializeToUtf8Bytes(value)), static json => JsonSerializer.Deserialize<T>(json)!);

    internal override byte[] ConcatBytes(ReadOnlySpan<byte> own) => [.. Share(own.ToArray()).SelectMany(static bytes => bytes)];

    private byte[][] Share(byte[] own)
    {
        messages[Rank] = own;
        Assert.True(barrier.SignalAndWait(TimeSpan.FromMinutes(2), failed));
        byte[][] all = [.. messages];
        Assert.True(barrier.SignalAndWait(TimeSpan.FromMinutes(2), failed));
        return all;
    }
}
