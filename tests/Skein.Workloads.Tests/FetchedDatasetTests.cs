using System.Net;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Data.Images;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads.Images;
using Skein.Workloads.Recovery;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

/// <summary>Ranks that fetch samples from their owners, against ranks that hold all.</summary>
public sealed class FetchedDatasetTests
{
    private const int Samples = 60;

    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(60);

    [Fact]
    public void Batches_are_those_of_an_undivided_table() => Ranks.Run(3, TransportKind.Tcp, static group =>
    {
        using var whole = new InMemoryDataset(arange(3 * Samples, float32).view(Samples, 3), arange(Samples));
        var division = RowPartition.Even(Samples, group.Rank, group.WorldSize);
        (int first, int count) = division.RangeOf(group.Rank);
        using var divided = new PartitionedDataset<(Tensor, Tensor)>(whole.Subset([.. Enumerable.Range(first, count)]), division);
        AssertSameBatches(group, whole, divided);
    });

    [Fact]
    public void Augmented_images_are_the_same_even_on_a_rank_without_any() => Ranks.Run(3, TransportKind.Tcp, static group =>
        AssertSameBatches(
            group, new NoiseImages(null) { Augmentation = ImageAugmentation.Flip },
            new NoiseImages(new([0, 25, 25, Samples], group.Rank)) { Augmentation = ImageAugmentation.Flip }));

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Pushing_ranks_train_each_sample_once_an_epoch_across_a_stop()
    {
        // An epoch's last batch has fewer samples than there are ranks.
        const int Epochs = 20, BatchSize = 29;
        string folder = Directory.CreateTempSubdirectory("skein-fetched-").FullName;
        int[] passes = new int[Samples];
        using var stop = new CancellationTokenSource();
        var secret = JobSecret.Generate();
        await using var store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);

        Ranks.Run(3, TransportKind.Tcp, group => Assert.Throws<TrainingCanceledException>(() => Fit(group, stop.Token)));
        Ranks.Run(2, TransportKind.Tcp, group => Fit(group, CancellationToken.None));

        Directory.Delete(folder, recursive: true);
        Assert.All(passes, static count => Assert.Equal(Epochs, count));

        void Fit(ProcessGroup group, CancellationToken cancellationToken)
        {
            using var whole = new InMemoryDataset(ones(Samples, 1), arange(Samples));
            var division = RowPartition.Even(Samples, group.Rank, group.WorldSize);
            (int first, int count) = division.RangeOf(group.Rank);
            using var divided = new PartitionedDataset<(Tensor, Tensor)>(whole.Subset([.. Enumerable.Range(first, count)]), division);
            using SampleLinks links = FetchedDataset.Serve(divided, group);
            var place = new ProcessGroupOptions
            {
                Rank = group.Rank,
                WorldSize = group.WorldSize,
                JobId = $"push-{group.WorldSize}",
                MasterPort = store.Endpoint.Port,
                StoreHostedByLauncher = true,
                Secret = secret,
                Timeout = Limit,
            };
            using GossipPush strategy = GossipPush.JoinAsync(place, cancellationToken: CancellationToken.None).Block();
            using nn.Module<Tensor, Tensor> model = nn.Linear(1, 1);
            Trainer trainer = null!;
            trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), CountSamples)
            {
                Strategy = strategy,
                BatchSize = BatchSize,
                Checkpoints = new(folder) { Resume = true },
                StepCompleted = step =>
                {
                    if (step.Step != 4) return;
                    trainer.RequestCheckpoint();
                    group.Barrier();
                    stop.Cancel();
                    group.Barrier();
                },
            };
            trainer.FitAsync(new FetchedDataset(divided, links), Epochs, cancellationToken).Block();
        }

        Tensor CountSamples(Tensor output, Tensor labels)
        {
            foreach (long sample in labels.data<long>()) Interlocked.Increment(ref passes[sample]);
            return output.mean();
        }
    }

    [Fact]
    public void An_owners_error_reaches_the_rank_that_asked() => Ranks.Run(2, TransportKind.Tcp, static group =>
    {
        using var links = new SampleLinks(group, static _ => throw new IOException("a.tar has changed"));
        if (group.Rank == 0)
        {
            IOException error = Assert.Throws<IOException>(() => links.Fetch([[], [7]]));
            Assert.Equal("rank 1 cannot read its samples: a.tar has changed", error.Message);
        }

        group.Barrier();
    });

    [Fact]
    public void Abandoning_ends_the_wait_for_a_frozen_owner()
    {
        using var isAsked = new ManualResetEventSlim();
        using var hasFailed = new ManualResetEventSlim();
        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            using var links = new SampleLinks(group, _ =>
            {
                isAsked.Set();
                hasFailed.Wait(Limit);
                return [];
            });
            if (group.Rank == 1)
            {
                Task fetching = Task.Run(() => links.Fetch([[7], []]));
                Assert.True(isAsked.Wait(Limit));
                links.Abandon("the grace period is over");
                Assert.Contains("the grace period is over", Assert.Throws<PeerLostException>(fetching.Block).Message);
                hasFailed.Set();
            }

            Assert.True(hasFailed.Wait(Limit));
        });
    }

    internal static void AssertSameBatches(ProcessGroup group, Dataset<(Tensor, Tensor)> whole, Dataset<(Tensor, Tensor)> divided)
    {
        using SampleLinks links = FetchedDataset.Serve(divided, group);
        var fetched = new FetchedDataset(divided, links);
        // The ranks ask unequally often, from several threads, and for some samples twice.
        Parallel.For(0, 4 + (5 * group.Rank), new() { MaxDegreeOfParallelism = 3 }, epoch =>
        {
            using var scope = NewDisposeScope();
            var random = new Random(epoch);
            long[] samples = [.. Enumerable.Range(0, 1 + (3 * epoch)).Select(_ => random.Next(whole.Count))];
            (Tensor Features, Tensor Labels) expected = whole.ForEpoch(1, epoch).Gather(samples, CPU);
            (Tensor Features, Tensor Labels) actual = fetched.ForEpoch(1, epoch).Gather(samples, CPU);
            Assert.True(expected.Features.Equals(actual.Features));
            Assert.True(expected.Labels.Equals(actual.Labels));
        });
        group.Barrier();
    }

    private sealed class NoiseImages(RowPartition? division) : ImageDataset(new ImagePreprocessing(new(12, 12, 1), [0.5], [0.25]))
    {
        public override int Count => Samples;

        internal override RowPartition? RowPartition => division;

        public override ImageEntry FindEntry(long sample) => new($"{sample}.png", label: null);

        protected override void Read(long[] samples, Span<byte> pixels, long[] labels)
        {
            foreach ((int at, long sample) in samples.Index())
            {
                Assert.InRange(sample - Owned.First, 0, Owned.Count - 1);
                new Random((int)sample).NextBytes(pixels.Slice(at * Shape.Length, Shape.Length));
                labels[at] = sample;
            }
        }
    }
}
