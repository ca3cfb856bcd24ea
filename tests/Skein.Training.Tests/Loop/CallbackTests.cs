using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Loop;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class CallbackTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-callbacks-").FullName;
    private readonly InMemoryDataset data = new(arange(8f).view(8, 1) / 8, ones(8, 1) * 2);

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Fact]
    public async Task Callbacks_see_the_events_of_a_fit_in_order()
    {
        var recorder = new Recorder();
        await Create(recorder, checkpoints: new(directory) { EverySteps = 2 }, validates: true).FitAsync(data);
        Assert.Equal(
            [
                "start 2", "before 0", "after 1", "boundary 1", "before 1", "after 2", "evaluation 2", "epoch 0", "boundary 2", "saved 2",
                "end",
            ],
            recorder.Events);
    }

    [Fact]
    public async Task A_failure_interrupts_the_callbacks()
    {
        var recorder = new Recorder { AfterStep = static _ => throw new InvalidTimeZoneException() };
        await Assert.ThrowsAsync<InvalidTimeZoneException>(() => Create(recorder).FitAsync(data));
        Assert.Equal(nameof(InvalidTimeZoneException), recorder.Events[^1]);
    }

    [Fact]
    public async Task A_logged_metric_is_reported_with_its_step_only()
    {
        var steps = new List<StepInfo>();
        var recorder = new Recorder { AfterStep = static fit => fit.Log(fit.Steps == 1 ? "first" : "second", fit.Steps * 10) };
        await Create(recorder, stepped: steps.Add).FitAsync(data);
        Assert.Equal([("first", 10.0), ("second", 20.0)], steps.Select(static step => step.Metrics.Single()).Select(m => (m.Key, m.Value)));
    }

    [Theory]
    [InlineData("ddp", false, 4)]
    [InlineData("ddp", true, 2)]
    [InlineData("sharded", false, 4)]
    [Trait("Tier", "Full")]
    public async Task One_rank_stops_all_and_the_next_fit_runs_to_its_end(string kind, bool atEvaluation, long expected)
    {
        var reports = await RankThreads.Run(2, async group =>
        {
            using Strategy strategy = kind == "ddp" ? new DataParallel(group) : new ShardedDataParallel(group);
            Action<FitContext> stop = static fit =>
            {
                if (fit.Position.TotalSteps is 2 or 3 && fit.Steps == fit.Position.TotalSteps && fit.Position.Step != 2) fit.RequestStop();
            };
            var recorder = atEvaluation ? new Recorder { AfterEvaluation = stop } : new Recorder { AfterStep = stop };
            Trainer trainer = Create(group.Rank == 1 ? recorder : null, strategy, validates: atEvaluation);
            return (First: await trainer.FitAsync(data, 10), Second: await trainer.FitAsync(data, 2));
        });
        Assert.All(reports, rank => Assert.Equal((FitEnd.Requested, expected), (rank.First.End, rank.First.Steps)));
        Assert.All(reports, static rank => Assert.Equal((FitEnd.Epochs, 4), (rank.Second.End, rank.Second.Steps)));
    }

    [Fact]
    public async Task A_stopped_fit_stays_stopped_when_it_is_resumed()
    {
        var options = new CheckpointOptions(directory) { EverySteps = 100, Resume = true };
        await Create(new Recorder { AfterStep = static fit => fit.RequestStop() }, checkpoints: options).FitAsync(data, 10);
        TrainingReport resumed = await Create(null, checkpoints: options).FitAsync(data, 10);
        Assert.Equal((FitEnd.Requested, 2), (resumed.End, resumed.Steps));
    }

    [Fact]
    public async Task Extra_state_resumes_like_an_uninterrupted_run()
    {
        var options = new CheckpointOptions(directory) { EverySteps = 3, Resume = true };
        using Average whole = new(), first = new(), resumed = new();
        await Create(whole).FitAsync(data, 4);
        await Create(first, checkpoints: options, maxSteps: 3).FitAsync(data, 4);
        await Create(resumed, checkpoints: options).FitAsync(data, 4);
        Assert.Equal((8, whole.Weight), (resumed.Updates, resumed.Weight));
        Assert.NotEqual(first.Weight, resumed.Weight);
    }

    [Fact]
    public async Task A_dataset_can_define_the_order_of_its_samples()
    {
        var seen = new List<float>();
        using var model = nn.Linear(1, 1);
        var trainer = new Trainer<Tensor>(model, static parameters => optim.SGD(parameters, 0), batch =>
        {
            seen.AddRange(batch.data<float>());
            return model.call(batch).mean();
        })
        { BatchSize = 3, MaxSteps = 2 };
        await trainer.FitAsync(new Backwards().Select(static batch => batch.view(-1, 1)));
        Assert.Equal([5f, 4, 3, 2, 1, 0], seen);
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task A_model_with_one_output_reports_its_accuracy(bool isLogit)
    {
        using var linear = nn.Linear(1, 1, hasBias: false);
        nn.init.ones_(linear.weight);
        using var model = nn.Sequential(linear, isLogit ? nn.Identity() : nn.Sigmoid());
        using InMemoryDataset samples = new(tensor([-2f, -0.1f, 0.2f, 3f]).view(4, 1), tensor([0f, 1, 1, 1]).view(4, 1));
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0), (output, labels) => isLogit
            ? nn.functional.binary_cross_entropy_with_logits(output, labels)
            : nn.functional.binary_cross_entropy(output, labels));
        Assert.Equal(0.75, (await trainer.EvaluateAsync(samples)).Accuracy);
    }

    [Fact]
    public void The_step_applies_adjusted_gradients()
    {
        using var model = nn.Linear(1, 1, hasBias: false);
        nn.init.ones_(model.weight);
        using var optimizer = optim.SGD(model.parameters(), 0.5);
        var step = new OptimizerStep<Tensor>(model, optimizer, batch => model.call(batch).mean())
        {
            AdjustGradients = () => model.weight.grad!.add_(1),
        };
        Assert.Equal(3, step.Run(tensor([3f])));
        Assert.Equal(1 - (0.5f * (3 + 1)), model.weight.item<float>());
    }

    private Trainer Create(
        ITrainerCallback? callback, Strategy? strategy = null, CheckpointOptions? checkpoints = null, bool validates = false,
        long? maxSteps = null, Action<StepInfo>? stepped = null)
    {
        var model = nn.Sequential(nn.Linear(1, 1));
        foreach (Tensor parameter in model.parameters()) nn.init.zeros_(parameter);
        return new(model, static all => optim.SGD(all, 0.1), static (output, labels) => nn.functional.mse_loss(output, labels))
        {
            Strategy = strategy ?? new SingleProcess(),
            BatchSize = 4,
            MaxSteps = maxSteps,
            Callbacks = callback is null ? [] : [callback],
            Checkpoints = checkpoints,
            Validation = validates ? new(data) : null,
            StepCompleted = stepped,
        };
    }

    private sealed class Backwards : Dataset<Tensor>
    {
        // An index array for so many samples could not be allocated.
        public override int Count => int.MaxValue - 8;

        public override Tensor Gather(ReadOnlySpan<long> samples, Device device) => tensor(samples.ToArray()).to(float32);

        internal override EpochOrder Shuffle(long seed, int epoch) => static (start, samples) =>
        {
            for (int i = 0; i < samples.Length; i++) samples[i] = start + i < 6 ? 5 - (start + i) : start + i;
        };
    }

    private sealed class Average : ITrainerCallback, IDisposable
    {
        private readonly TorchSharp.Modules.Linear model = nn.Linear(1, 1);

        public Average() => nn.init.zeros_(model.weight);

        public int Updates { get; private set; }

        public float Weight => model.weight.item<float>();

        public void OnFitStart(FitContext fit)
        {
            fit.ExtraState.Register("ema", model);
            fit.ExtraState.Register("updates", () => Updates, value => Updates = (int)value);
        }

        public void OnStepEnd(FitContext fit, StepInfo info)
        {
            using var noGradient = no_grad();
            model.weight.mul_(0.9).add_(fit.Model.parameters().First(), alpha: 0.1);
            Updates++;
        }

        public void Dispose() => model.Dispose();
    }

    private sealed class Recorder : ITrainerCallback
    {
        public List<string> Events { get; } = [];

        public Action<FitContext>? AfterStep { get; init; }

        public Action<FitContext>? AfterEvaluation { get; init; }

        public void OnFitStart(FitContext fit) => Events.Add($"start {fit.PlannedSteps}");

        public void OnStepStart(FitContext fit) => Events.Add($"before {fit.Steps}");

        public void OnStepEnd(FitContext fit, StepInfo info)
        {
            Events.Add($"after {info.Step}");
            AfterStep?.Invoke(fit);
        }

        public void OnEvaluation(FitContext fit, EvaluationInfo evaluation)
        {
            Events.Add($"evaluation {evaluation.Step}");
            AfterEvaluation?.Invoke(fit);
        }

        public void OnEpochEnd(FitContext fit, EpochInfo epoch) => Events.Add($"epoch {epoch.Epoch}");

        public void OnStepBoundary(FitContext fit) => Events.Add($"boundary {fit.Steps}");

        public void OnCheckpoint(FitContext fit, long totalSteps) => Events.Add($"saved {totalSteps}");

        public void OnFitEnd(FitContext fit, TrainingReport report) => Events.Add("end");

        public void OnFitInterrupted(FitContext fit, Exception? exception) => Events.Add(exception!.GetType().Name);
    }
}
