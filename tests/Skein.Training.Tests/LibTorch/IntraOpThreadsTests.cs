using System.Collections.Concurrent;
using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class IntraOpThreadsTests
{
    [Fact]
    public void Each_thread_of_the_team_does_one_share()
    {
        using IntraOpThreads.Limit limit = IntraOpThreads.Use(3);
        var body = new Recorder();
        IntraOpThreads.Run(body, elements: 100_000);
        Assert.Equal([(0, 3), (1, 3), (2, 3)], body.Seen.Select(static entry => entry.Share).Order());
        Assert.Equal(3, body.Seen.DistinctBy(static entry => entry.Thread).Count());
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task Starting_a_training_thread_ends_the_callers_team()
    {
        var body = new Recorder();
        Task<int> training;
        using (IntraOpThreads.Use(2))
        {
            IntraOpThreads.Run(body, elements: 100_000);
            training = TrainingThread.Run("training", static () => 0);
        }

        Thread member = body.Seen.Single(static entry => entry.Thread != Thread.CurrentThread).Thread;
        await training;
        Assert.True(member.Join(TimeSpan.FromMinutes(1)));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task A_thread_of_the_pool_ends_its_team_after_a_task()
    {
        var body = new Recorder();
        IntraOpThreads.ReleaseTeamsOfPool();

        await Task.Run(RunOnTwoThreads, TestContext.Current.CancellationToken);
        // The continuation may have run on the task's thread.
        await Task.Factory.StartNew(AssertEnded, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);

        void RunOnTwoThreads()
        {
            using IntraOpThreads.Limit limit = IntraOpThreads.Use(2);
            IntraOpThreads.Run(body, elements: 100_000);
        }

        void AssertEnded() => Assert.True(body.Seen.Single(static entry => entry.Share == (1, 2)).Thread.Join(TimeSpan.FromMinutes(1)));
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
        public ConcurrentBag<((int, int) Share, Thread Thread)> Seen { get; } = [];

        public void Run(int thread, int threads) => Seen.Add(((thread, threads), Thread.CurrentThread));
    }
}
