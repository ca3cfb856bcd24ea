using Skein.Collectives;

namespace Skein.Training.Tests;

/// <summary>Runs a body on every rank of an in-process group, each on a thread of its own.</summary>
internal static class RankThreads
{
    public static ProcessGroupOptions Defaults { get; } = new() { Timeout = TimeSpan.FromSeconds(60) };

    /// <param name="worldSize">How many ranks there are.</param>
    /// <param name="recorders">The folder for their flight recorders; null for none.</param>
    /// <param name="body">What each does.</param>
    /// <param name="options">Their options; null for <see cref="Defaults"/>.</param>
    /// <returns>What each rank returned.</returns>
    /// <exception cref="AggregateException">What any ranks threw.</exception>
    public static async Task<T[]> Run<T>(
        int worldSize, string? recorders, Func<ProcessGroup, Task<T>> body, ProcessGroupOptions? options = null)
    {
        ProcessGroup[] groups = await ProcessGroup.CreateInProcessAsync(
            worldSize, (options ?? Defaults) with { FlightRecorderDirectory = recorders });
        try
        {
            Task<T>[] ranks = [.. groups.Select(group => Task.Factory.StartNew(
                () => body(group).GetAwaiter().GetResult(), CancellationToken.None, TaskCreationOptions.LongRunning,
                TaskScheduler.Default))];
            Task<T[]> all = Task.WhenAll(ranks);
            await ((Task)all).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            if (all.Exception is not null) throw all.Exception;
            return all.Result;
        }
        finally
        {
            await Task.WhenAll(groups.Select(static group => group.DisposeAsync().AsTask()));
        }
    }

    /// <inheritdoc cref="Run{T}(int, string, Func{ProcessGroup, Task{T}}, ProcessGroupOptions)"/>
    public static Task<T[]> Run<T>(int worldSize, Func<ProcessGroup, Task<T>> body) => Run(worldSize, null, body);

    /// <inheritdoc cref="Run{T}(int, string, Func{ProcessGroup, Task{T}}, ProcessGroupOptions)"/>
    public static Task<T[]> Run<T>(int worldSize, Func<ProcessGroup, T> body) => Run(worldSize, group => Task.FromResult(body(group)));
}
