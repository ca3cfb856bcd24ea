using System.Collections.Concurrent;
using System.Threading.Channels;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A stream that is stopped and resumed trains each batch exactly once, or refuses to resume.</summary>
public sealed class StreamResumeTests : IDisposable
{
    private const int Batches = 41;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-streams-").FullName;
    private readonly ConcurrentBag<int> trained = [];
    private readonly ConcurrentBag<string> warnings = [];

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData(1, 1, 2, 1, 10)]
    [InlineData(2, 1, 1, 1, 10)]
    [InlineData(1, 1, 1, 4, 10)]
    [InlineData(2, 2, 3, 1, 5)]
    [InlineData(3, 2, 2, 3, 7)]
    [Trait("Tier", "Full")]
    public async Task Each_batch_is_trained_once(int ranks, int accumulation, int laterRanks, int laterAccumulation, int stop)
    {
        await RunAsync(ranks, accumulation, stop);
        await RunAsync(laterRanks, laterAccumulation, stop + 2);
        await RunAsync(ranks, laterAccumulation, 100);
        Assert.Equal(Enumerable.Range(0, Batches), trained.Order());
        Assert.DoesNotContain(warnings, IsAboutStream);
    }

    [Fact]
    public async Task Streams_in_blocks_resume_only_on_as_many_ranks()
    {
        await RunAsync(2, 1, 5, inBlocks: true);
        var error = await Assert.ThrowsAsync<AggregateException>(() => RunAsync(3, 1, 100, inBlocks: true));
        Assert.Equal(3, error.InnerExceptions.OfType<InvalidDataException>().Count());
        await RunAsync(2, 3, 100, inBlocks: true);
        Assert.Equal(Enumerable.Range(0, Batches), trained.Order());
    }

    [Fact]
    public async Task Augmented_streams_resume_when_declared_round_robin()
    {
        await RunAsync(1, 1, 7, isAugmented: true);
        await RunAsync(2, 1, 100, isAugmented: true);
        Assert.Equal(Enumerable.Range(0, Batches), trained.Order());
    }

    [Theory]
    [InlineData(1, 4)]
    [InlineData(3, 2)]
    public async Task A_position_without_a_cursor_resumes_by_its_samples(int ranks, int accumulation)
    {
        await RunAsync(ranks, accumulation, 100, start: new() { Step = 5, Samples = 10, TotalSteps = 5, TotalSamples = 10 });
        Assert.Equal(Enumerable.Range(10, Batches - 10), trained.Order());
    }

    [Fact]
    public async Task A_live_queue_loses_no_batch_at_a_stop_or_a_resume()
    {
        ChannelReader<int> queue = FillQueue();
        await ConsumeAsync(queue, ranks: 2, maxSteps: 3);
        Assert.Equal(Batches - 12, queue.Count);
        // The stop comes between the two micro-batches of a step.
        await ConsumeAsync(queue, ranks: 1, maxSteps: 100, cancelsAt: 16);
        Assert.Equal(Batches - 17, queue.Count);
        await ConsumeAsync(queue, ranks: 3, maxSteps: 100);

        Assert.Equal(Enumerable.Range(0, Batches), trained.Order());
        Assert.DoesNotContain(warnings, IsAboutStream);
    }

    [Fact]
    public async Task A_stream_that_has_changed_gets_a_warning()
    {
        ChannelReader<int> queue = FillQueue();
        await ConsumeAsync(queue, ranks: 1, maxSteps: 3, isLive: false);
        await ConsumeAsync(queue, ranks: 1, maxSteps: 100, isLive: false);

        Assert.Contains("skipped 6 of its batches", Assert.Single(warnings, IsAboutStream));
    }

    private static bool IsAboutStream(string warning) => warning.Contains("IsLive", StringComparison.Ordinal);

    private static ChannelReader<int> FillQueue()
    {
        var queue = Channel.CreateUnbounded<int>();
        for (int i = 0; i < Batches; i++) queue.Writer.TryWrite(i);
        queue.Writer.Complete();
        return queue.Reader;
    }

    private Task<bool[]> ConsumeAsync(ChannelReader<int> queue, int ranks, int maxSteps, bool isLive = true, int? cancelsAt = null) =>
        RankThreads.Run(ranks, async group =>
        {
            using var model = nn.Linear(1, 1);
            using var strategy = new DataParallel(group);
            using var stop = new CancellationTokenSource();
            var trainer = new Trainer<Tensor>(model, static parameters => optim.SGD(parameters, 1e-5), batch =>
            {
                trained.Add((int)batch.item<float>());
                return model.call(batch).square().mean();
            })
            {
                Strategy = strategy,
                MaxSteps = maxSteps,
                GradientAccumulation = 2,
                Checkpoints = new CheckpointOptions(directory) { EverySteps = 100, Resume = true, Warned = warnings.Add },
            };
            IAsyncEnumerable<Tensor> batches = queue.ReadAllAsync(CancellationToken.None).Select(Receive);
            Task fit = trainer.FitAsync(new IterableDataset<Tensor>(batches, static _ => 1) { IsLive = isLive }, 1, stop.Token);
            if (cancelsAt is null)
            {
                await fit;
                return true;
            }

            var cancelled = await Assert.ThrowsAsync<TrainingCanceledException>(() => fit);
            Assert.Equal(trainer.Position.TotalSteps, cancelled.SavedStep);
            return true;

            Tensor Receive(int number)
            {
                if (number == cancelsAt) stop.Cancel();
                return tensor([(float)number]);
            }
        });

    private Task<TrainingReport[]> RunAsync(
        int ranks, int accumulation, int maxSteps, bool inBlocks = false, bool isAugmented = false, TrainingPosition start = default) =>
        RankThreads.Run(ranks, async group =>
        {
            using var model = nn.Linear(1, 1);
            using var strategy = new DataParallel(group);
            IEnumerable<Tensor> stream = Enumerable.Range(0, Batches)
                .Where(i => (inBlocks ? i * ranks / Batches : i % ranks) == group.Rank)
                .Select(i => tensor([i + (isAugmented ? ranks / 10f : 0)]));
            var trainer = new Trainer<Tensor>(model, static parameters => optim.SGD(parameters, 1e-5), batch =>
            {
                trained.Add((int)batch.item<float>());
                return model.call(batch).square().mean();
            })
            {
                Strategy = strategy,
                MaxSteps = maxSteps,
                GradientAccumulation = accumulation,
                Position = start,
                Checkpoints = new CheckpointOptions(directory) { EverySteps = 100, Resume = true, Warned = warnings.Add },
            };
            return await trainer.FitAsync(new IterableDataset<Tensor>(stream, static _ => 1) { IsRoundRobin = isAugmented });
        });
}
