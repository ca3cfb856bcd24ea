using System.Collections.Concurrent;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Auto;
using Skein.Workloads.Recovery;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

/// <summary>A divided table whose rows hold their own numbers, so that it is as sorted as a table can be.</summary>
public sealed class MixedRowsTests : IDisposable
{
    private const int Rows = 1201, Batch = 24;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-mixed-").FullName;
    private readonly ConcurrentBag<(int Rank, int Row)> trained = [];

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("local-sgd")]
    [InlineData("gossip")]
    [InlineData("auto")]
    [Trait("Tier", "Full")]
    public void Every_rank_trains_on_rows_from_the_whole_table(string strategy)
    {
        Train(3, strategy, maxSteps: null, new TimedChoice(1, AutoStrategy.ChoiceName, $"{SyncMethod.Exact with { LocalSteps = 4 }}"));

        Assert.Equal(Enumerable.Range(0, Rows), trained.Select(static one => one.Row).Order());
        var cells = trained.CountBy(static one => (one.Rank, Quarter: 4 * one.Row / Rows)).ToDictionary();
        Assert.Equal(12, cells.Count);
        Assert.All(cells.Values, static count => Assert.InRange(count, 80, 120));
    }

    [Fact]
    public void Exact_steps_of_auto_move_no_rows()
    {
        Train(2, "auto", maxSteps: 5);

        Assert.All(trained, static one => Assert.Equal(one.Row < Rows / 2 ? 0 : 1, one.Rank));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void An_epoch_trains_each_row_once_across_new_shares_ranks_and_strategies()
    {
        Train(3, "local-sgd", maxSteps: 30, new(2, "batch_shares", "2,12,10"), new(20, "batch_shares", "2,8,14"));
        // Its shares add up to 72 rows, and equal ones to 240.
        Assert.InRange(trained.Count(static one => one.Rank == 0), 50, 95);
        Train(2, "auto", maxSteps: 37);
        Train(4, "local-sgd", maxSteps: null);

        Assert.Equal(Enumerable.Range(0, Rows), trained.Select(static one => one.Row).Order());
    }

    [Fact]
    public void No_row_is_dealt_if_one_disk_has_no_room()
    {
        string file = Path.Combine(folder, "no-folder");
        File.WriteAllText(file, "");

        Assert.All(ThreadGroup.Run(2, Deal), Assert.Null);

        object? Deal(ReadingGroup peers)
        {
            using PartitionedDataset<(Tensor, Tensor)> rows = CreateRows(peers);
            using var dealer = new RowDealer(rows, peers, peers.Rank == 1 ? file : folder);
            return dealer.Deal(BatchPartition.CreateEqual(Batch, 2, 1));
        }
    }

    private static PartitionedDataset<(Tensor, Tensor)> CreateRows(ReadingGroup peers)
    {
        var division = RowPartition.Even(Rows, peers.Rank, peers.Size);
        (int first, int count) = division.RangeOf(peers.Rank);
        Tensor numbers = arange(first, first + count);
        return new(new InMemoryDataset(numbers.to(float32).unsqueeze(1), numbers), division);
    }

    private void Train(int ranks, string name, int? maxSteps, params TimedChoice[] choices) =>
        Ranks.Run(ranks, TransportKind.InProcess, group =>
        {
            ReadingGroup peers = SharedReading.Of(group);
            using PartitionedDataset<(Tensor, Tensor)> rows = CreateRows(peers);
            using var dealer = new RowDealer(rows, peers, folder) { RoundBytes = 600 };
            using var loans = new RowLoans(rows, peers, folder);
            using var model = nn.Linear(1, 1);
            using Strategy strategy = name switch
            {
                "auto" => new AutoStrategy(group),
                "gossip" => new Gossip(group),
                _ => new LocalSgd(group),
            };
            strategy.Choices.Replay(choices);
            var trainer = new Trainer<(Tensor Features, Tensor Labels)>(model, static parameters => optim.SGD(parameters, 1e-9), batch =>
            {
                Assert.Equal(batch.Labels.data<long>(), batch.Features.to(int64).data<long>());
                foreach (long row in batch.Labels.data<long>()) trained.Add((group.Rank, (int)row));
                return model.call(batch.Features).square().mean();
            })
            {
                Strategy = strategy,
                BatchSize = Batch,
                MaxSteps = maxSteps,
                MoveRows = loans.Move,
                Mixing = new() { DealRows = dealer.Deal },
                Checkpoints = new CheckpointOptions(Path.Combine(folder, "checkpoints")) { EverySteps = 100, Resume = true },
            };
            trainer.Core.CallsCollectives = false;
            trainer.FitAsync(rows, 1, CancellationToken.None).Block();
        });
}
