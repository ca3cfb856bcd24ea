using Skein.Collectives;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Federated.Tests;

/// <summary>A custom strategy can use every hook: each of them is protected.</summary>
public sealed class ExternalStrategyTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-strategy-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_trainer_calls_every_hook_of_a_strategy_from_another_assembly()
    {
        await using ProcessGroup group = (await ProcessGroup.CreateInProcessAsync(1))[0];
        using InMemoryDataset data = new(ones(8, 1), ones(8, 1) * 2);
        var calls = new SortedSet<string>(StringComparer.Ordinal);
        var counted = new List<double>();
        foreach (int steps in (int[])[2, 4])
        {
            using var model = nn.Linear(1, 1);
            using var strategy = new Counting(group, calls);
            var trainer = new Trainer(model, static all => optim.SGD(all, 0.1), static (x, y) => (x - y).square().mean())
            {
                Strategy = strategy,
                BatchSize = 2,
                GradientAccumulation = 2,
                MaxSteps = steps,
                Checkpoints = new CheckpointOptions(directory) { EverySteps = 2, Resume = true },
                StepCompleted = info => counted.Add(info.Metrics["count"]),
            };
            trainer.RequestCheckpoint();
            await trainer.FitAsync(data);
            strategy.Gather([1]);
        }

        Assert.Equal([1.0, 2, 3, 4], counted);
        Assert.Equal(
            [
                "AssignSamples", "BeginNoSync", "BroadcastBuffers", "ClearStopRequest", "Finish", "GatherValues", "GradientCopyTime",
                "OnLeaveAsync", "OnRestored", "Prepare", "StartFit",
            ],
            calls);
    }

    private sealed class Counting : Strategy
    {
        private readonly SortedSet<string> calls;
        private readonly Tensor saved = tensor(0L);
        private long count;

        public Counting(ProcessGroup group, SortedSet<string> calls) =>
            (this.calls, ProcessGroups, AveragesParameters, AssignsSamplesDynamically) = (calls, [group], true, false);

        public override int Rank => 0;

        public override int WorldSize => 1;

        protected internal override TimeSpan GradientCopyTime => Note(TimeSpan.Zero);

        public override IEnumerable<StateTensor> State(nn.Module model) =>
            [.. base.State(model), new("count", "", saved.fill_(count).alias(), Placement.Whole())];

        protected override StepOutcome Step(TrainingStep step)
        {
            count++;
            return step.Update(step.Backward(1));
        }

        protected internal override void OnRestored(nn.Module model, IReadOnlySet<string> names)
        {
            base.OnRestored(model, names);
            count = Note(saved.item<long>());
        }

        protected internal override StepInfo WithMeasurements(StepInfo step) =>
            step with { Metrics = new Dictionary<string, double> { ["count"] = count } };

        protected internal override void Sum(Span<double> values) { }

        protected override void Prepare(nn.Module model, bool isChanged) => Note(0);

        protected internal override void Finish() => Note(0);

        protected internal override void ClearStopRequest() => Note(0);

        protected override void BroadcastBuffers() => Note(0);

        internal override FitStart StartFit(TrainingPosition at, DistributedSampler sampler) => Note(base.StartFit(at, sampler));

        internal override IEnumerable<SampleRange> AssignSamples(DistributedSampler sampler) => Note(base.AssignSamples(sampler));

        protected override IDisposable BeginNoSync() => Note(base.BeginNoSync());

        protected override double[][] GatherValues(ReadOnlySpan<double> values) => Note(base.GatherValues(values));

        protected override ValueTask OnLeaveAsync() => Note(ValueTask.CompletedTask);

        protected override void Dispose(bool disposing)
        {
            saved.Dispose();
            base.Dispose(disposing);
        }

        private T Note<T>(T result, [System.Runtime.CompilerServices.CallerMemberName] string hook = "")
        {
            calls.Add(hook);
            return result;
        }
    }
}
