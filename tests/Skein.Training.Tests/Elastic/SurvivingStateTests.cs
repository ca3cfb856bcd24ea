using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Transfer;
using Skein.Training.Elastic;
using Skein.Training.State;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Elastic;

public sealed class SurvivingStateTests : IDisposable
{
    // The sum travels in two pieces.
    private const int Length = (1 << 17) + 3;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-survivors-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(4)]
    [InlineData(16)]
    public void Every_survivor_gets_the_ordered_mean_at_a_constant_cost(int former)
    {
        float[] mean = Average(Enumerable.Range(1, former - 1));
        Ranks.Run(former - 1, TransportKind.Tcp, group =>
        {
            TrainingState state = SurvivingState.Exchange(group, CreateState(group.Rank + 1, former), 1)!;

            AssertRestores(mean, state, group.Rank, group.WorldSize);
            Assert.InRange(group.BytesSent / (4.0 * Length), 1, 3.2);
            Assert.Equal(2, state["model.w"].Count);
        });
    }

    [Fact]
    public void A_replacement_gets_the_mean_and_each_other_rank_the_copy_of_its_number() => Ranks.Run(3, TransportKind.InProcess, group =>
    {
        TrainingState state = SurvivingState.Exchange(group, group.Rank < 2 ? CreateState(group.Rank + 1, 3) : [], 1)!;

        AssertRestores(group.Rank == 0 ? Average([1, 2]) : Draw(group.Rank), state, group.Rank, 3);
    });

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    [InlineData(2)]
    [Trait("Tier", "Full")]
    public void Backups_keep_all_copies_through_a_second_loss_before_any_step(int victim)
    {
        var held = new StateTensor[4][];
        Ranks.Run(3, TransportKind.InProcess, group => held[group.Rank] = [.. RecoverWithoutLastOfFour(group).InMemory]);
        held[victim] = held[3] = [];

        Ranks.Run(4, TransportKind.InProcess, group =>
        {
            TrainingState state = SurvivingState.Exchange(group, held[group.Rank], 1, backups: 1)!;

            AssertRestores(Draw(group.Rank), state, group.Rank, 4);
            AssertRestores(Average([0, 1, 2, 3]), state, 0, 2);
        });
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    [Trait("Tier", "Full")]
    public void Survivors_save_all_copies_together_and_their_mean_alone(bool isTogether)
    {
        var emergency = new EmergencyCheckpoint(new(directory), static position => CheckpointIndex.Empty(position, "local-sgd"), []);
        Ranks.Run(3, TransportKind.InProcess, group =>
        {
            TrainingState state = RecoverWithoutLastOfFour(group);
            if (isTogether) Assert.Equal(1, SurvivorsSave.Run(group, state, group.Rank > 0 ? emergency : null));
            else if (group.Rank == 1) Assert.Equal(1, emergency.Write(state));
        });

        TrainingState saved = Checkpoint.Open(new FolderStorage(directory)).State;
        for (int rank = 0; rank < 4; rank++) AssertRestores(isTogether ? Draw(rank) : Average([0, 1, 2, 3]), saved, rank, 4);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void The_writer_sends_heartbeats_while_the_storage_is_busy() => Ranks.Run(3, TransportKind.Tcp, group =>
    {
        var disk = new HostDisk(directory);
        disk.Writing = _ =>
        {
            disk.Writing = null;
            long before = group.BytesSent;
            Assert.True(SpinWait.SpinUntil(() => group.BytesSent > before, Ranks.JobTimeout));
        };
        var emergency = new EmergencyCheckpoint(new(disk), static position => CheckpointIndex.Empty(position, "local-sgd"), []);

        Assert.Equal(1, SurvivorsSave.Run(group, RecoverWithoutLastOfFour(group), emergency));

        AssertRestores(Draw(group.Rank), Checkpoint.Open(disk).State, group.Rank, 4);
    });

    [Fact]
    [Trait("Tier", "Full")]
    public void An_idle_rank_meets_the_others_after_each_stretch_of_a_long_transfer() => Ranks.Run(3, TransportKind.Tcp, static group =>
    {
        long[] lengths = group.Rank == 0 ? [PeriodicBarrier.IntervalBytes / sizeof(float), 5, 7] : [];
        StateTensor[] held = Array.ConvertAll(lengths, static length =>
            new StateTensor("model", $"w{length}", ones(length), new(TensorSlice.Whole([length]), StateRule.Averaged, 1, 3)));
        var copies = RankCopies.AllGather(group, held);
        long start = group.BytesSent;
        group.Barrier();
        long barrierBytes = group.BytesSent - start;

        List<StateTensor> dealt = copies.Redistribute(backups: 0);

        if (group.Rank == 1) Assert.Equal([1 << 24, 5, 7], dealt.Select(static part => part.Value.sum().item<float>()));
        if (group.Rank == 2) Assert.Equal(2 * barrierBytes, group.BytesSent - start);
        StateMemory.Release([.. held, .. dealt], retained: []);
    });

    // The first rank has rebuilt the last one's state, so the sum comes to it twice.
    private static TrainingState RecoverWithoutLastOfFour(ProcessGroup group) =>
        SurvivingState.Exchange(group, [.. CreateState(group.Rank, 4), .. group.Rank == 0 ? CreateState(3, 4) : []], 1, backups: 1)!;

    private static StateTensor[] CreateState(int rank, int ranks) =>
    [
        new("model", "w", tensor(Draw(rank)), new(TensorSlice.Whole([Length]), StateRule.Averaged, rank, ranks)),
        StateTensor.OfNumbers("position", new TrainingPosition { TotalSteps = 1 }.ToNumbers()),
    ];

    // Huge values that cancel make even a float64 sum depend on its order.
    private static float[] Draw(int rank)
    {
        var random = new Random(rank);
        return [.. Enumerable.Range(0, Length).Select(_ => (random.Next(-1, 2) * 1e20f) + random.NextSingle())];
    }

    private static float[] Average(IEnumerable<int> ranks)
    {
        float[][] copies = [.. ranks.Select(Draw)];
        return [.. Enumerable.Range(0, Length).Select(at => (float)(copies.Sum(copy => (double)copy[at]) / copies.Length))];
    }

    private static void AssertRestores(float[] expected, TrainingState state, int rank, int ranks)
    {
        using Tensor value = zeros(Length), truth = tensor(expected);
        state.Restore([new("model", "w", value, new(TensorSlice.Whole([Length]), StateRule.Averaged, rank, ranks))]);
        Assert.True(value.bytes.SequenceEqual(truth.bytes), $"rank {rank} of {ranks}");
    }
}
