using System.Collections.Concurrent;
using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class IntraOpThreadsTests
{
    [Fact]
    public void A_loop_runs_every_iteration_once_on_the_whole_team()
    {
        using IntraOpThreads.Limit limit = IntraOpThreads.Use(3);
        var body = new Recorder();
        IntraOpThreads.For(100, 8, body);
        Assert.Equal(Enumerable.Range(0, 100), body.Seen.Select(static entry => entry.Iteration).Order());
        Assert.Equal(3, body.Seen.DistinctBy(static entry => entry.Thread).Count());
    }

    [Fact]
    public async Task Starting_a_training_thread_ends_the_callers_team()
    {
        var body = new Recorder();
        Task<int> training;
        using (IntraOpThreads.Use(2))
        {
            IntraOpThreads.For(2, 1, body);
            training = TrainingThread.Run("training", static () => 0);
        }

        Thread member = body.Seen.Single(static entry => entry.Thread != Thread.CurrentThread).Thread;
        await training;
        Assert.True(member.Join(TimeSpan.FromMinutes(1)));
    }

    [Fact]
    public void A_limit_applies_until_it_is_disposed()
    {
        int seen;
        using IntraOpThreads.Limit limit = IntraOpThreads.Use(3);
        using (IntraOpThreads.Use(1)) seen = get_num_threads();
        Assert.Equal((1, 3), (seen, get_num_threads()));
    }

    private sealed class Recorder : IParallelBody
    {
        public ConcurrentBag<(int Iteration, Thread Thread)> Seen { get; } = [];

        public void Run(long begin, long end)
        {
            for (long i = begin; i < end; i++) Seen.Add(((int)i, Thread.CurrentThread));
        }
    }
}
