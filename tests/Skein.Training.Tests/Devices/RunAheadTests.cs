using Skein.Core;
using Skein.Training.Callbacks;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Optimizers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>A single process that reads each step's numbers during the next step, on a simulated GPU.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class RunAheadTests : IDisposable
{
    private const int BatchSize = 16, StepsInEpoch = 6;

    private readonly SimulatedGpu gpu = new(0);
    private readonly InMemoryDataset data = Models.Data(BatchSize * StepsInEpoch);
    private readonly DirectoryInfo directory = Directory.CreateTempSubdirectory("skein-run-ahead-");

    public RunAheadTests() => SimulatedGpu.SkipUnlessLoaded();

    public void Dispose()
    {
        data.Dispose();
        directory.Delete(recursive: true);
    }

    [Theory]
    [InlineData("sgd")]
    [InlineData("adamw")]
    [InlineData("muon")]
    public async Task Steps_without_a_wait_have_the_numbers_and_weights_of_the_cpu(string optimizer)
    {
        (List<StepInfo> expected, float[] expectedWeights, TrainingReport onCpu, _) = await TrainAsync(CPU);
        (List<StepInfo> actual, float[] weights, TrainingReport onGpu, List<long> waits) = await TrainAsync(gpu.Device);

        Assert.Equal(2 * StepsInEpoch, waits.Count);
        Assert.Equal(waits[0], waits[^1]);
        Models.AssertClose(expectedWeights, weights, 1e-3, 1e-5);
        Models.AssertClose(onCpu.LossHistory, onGpu.LossHistory, 1e-5);
        Assert.Equal(onCpu.TrainLoss, onGpu.TrainLoss, 1e-5);
        Assert.Equal(expected.Select(Describe), actual.Select(Describe));
        Models.AssertClose([.. expected.SelectMany(ListNumbers)], [.. actual.SelectMany(ListNumbers)], 1e-4);

        static (long, int, double) Describe(StepInfo step) => (step.Step, step.Epoch, step.Metrics["number"]);

        static float[] ListNumbers(StepInfo step) => [step.Loss, (float)step.OwnLoss!.Value, (float)step.GradientNorm!.Value];

        async Task<(List<StepInfo>, float[], TrainingReport, List<long>)> TrainAsync(Device device)
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp().to(device);
            var reporter = new Reporter();
            List<long> counts = [];
            var trainer = new Trainer(model, all => Create(optimizer, all), static (output, labels) => LossSum.CrossEntropy(output, labels))
            {
                BatchSize = BatchSize,
                GradientAccumulation = 3,
                MaxGradientNorm = 0.4,
                Callbacks = [new Numbering(), reporter],
                StepCompleted = _ => counts.Add(gpu.Waits),
            };
            TrainingReport report = await trainer.FitAsync(data, 2);
            return (reporter.Steps, Models.Parameters(model), report, counts);
        }
    }

    [Fact]
    public async Task A_program_gets_each_steps_loss_whenever_it_reads_it()
    {
        List<float> atOnce = [];
        List<StepInfo> saved = [];
        LossScheduler? scheduler = null;
        float[] expected = await TrainAsync(CPU, null, null);

        await TrainAsync(gpu.Device, step => atOnce.Add(step.Loss), null);
        await TrainAsync(gpu.Device, saved.Add, null);
        await TrainAsync(gpu.Device, null, optimizer => scheduler = new(optimizer));

        Models.AssertClose(expected, atOnce, 1e-5);
        Models.AssertClose(expected, saved.ConvertAll(static step => step.Loss), 1e-5);
        Models.AssertClose(expected, scheduler!.Losses, 1e-5);
        Assert.Equal((7, saved[3].OwnLoss), ((saved[3] with { Loss = 7 }).Loss, (saved[3] with { Loss = 7 }).OwnLoss));

        async Task<float[]> TrainAsync(Device device, Action<StepInfo>? completed, Func<optim.Optimizer, LossScheduler>? schedule)
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp().to(device);
            var trainer = new Trainer(model, static all => Create("adamw", all), Models.CrossEntropy)
            {
                BatchSize = BatchSize,
                StepCompleted = completed,
                Scheduler = schedule,
            };
            return [.. (await trainer.FitAsync(data, 1)).LossHistory];
        }
    }

    [Theory]
    [InlineData("next step")]
    [InlineData("checkpoint")]
    [InlineData("validation")]
    [InlineData("stop")]
    [InlineData("failure")]
    [InlineData("boundary")]
    [InlineData("last step")]
    public async Task A_divergence_ends_the_fit_at_its_step_whatever_follows(string next)
    {
        const int Diverging = 4;
        using nn.Module<Tensor, Tensor> model = Models.Mlp().to(gpu.Device);
        using var stop = new CancellationTokenSource();
        var boundaries = new Boundaries();
        var checkpoints = new CheckpointOptions(directory.FullName) { EverySteps = next == "checkpoint" ? 2 : 100 };
        int passes = 0, evaluations = 0;
        var trainer = new Trainer(model, static all => Create("adamw", all), ComputeLoss)
        {
            BatchSize = BatchSize,
            MaxGradientNorm = 1,
            MaxSteps = next == "last step" ? Diverging : null,
            Checkpoints = checkpoints,
            Validation = next == "validation" ? new(data) { EverySteps = Diverging } : null,
            EvaluationCompleted = _ => evaluations++,
            Callbacks = next == "boundary" ? [boundaries] : [],
        };

        var error = await Assert.ThrowsAsync<DivergenceException>(() => trainer.FitAsync(data, 1, stop.Token));

        Assert.Contains($"in step {Diverging},", error.Message);
        Assert.Equal((Diverging, 0), (trainer.Position.TotalSteps, evaluations));
        Assert.Equal(next == "checkpoint" ? [2] : [], Checkpoint.CompletedSteps(checkpoints.Storage));
        Assert.Equal(next == "boundary" ? Diverging - 1 : 0, boundaries.Count);

        Tensor ComputeLoss(Tensor output, Tensor labels)
        {
            passes++;
            if (passes == Diverging - 1 && next == "stop") stop.Cancel();
            if (passes > Diverging && next == "failure") throw new IOException("the data is gone");
            return Models.CrossEntropy(output, labels) * (passes == Diverging ? float.NaN : 1);
        }
    }

    [Theory]
    [InlineData(true, true)]
    [InlineData(true, false)]
    [InlineData(false, true)]
    public async Task Only_a_gpu_evaluates_in_its_mixed_precision(bool isOnGpu, bool isMixed)
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        double expected = (await new Trainer(model, static all => Create("sgd", all), Models.CrossEntropy).EvaluateAsync(data)).Loss;
        HashSet<ScalarType> types = [];
        model.to(isOnGpu ? gpu.Device : CPU).register_forward_hook((_, _, output) =>
        {
            types.Add(output.dtype);
            return output;
        });
        var trainer = new Trainer(model, static all => Create("sgd", all), Models.CrossEntropy)
        {
            MixedPrecision = isMixed ? MixedPrecision.BFloat16 : null,
        };

        EvaluationReport report = await trainer.EvaluateAsync(data);

        Assert.Equal([isOnGpu && isMixed ? bfloat16 : float32], types);
        Assert.Equal(expected, report.Loss, isOnGpu && isMixed ? 1e-2 : 1e-6);
    }

    private static optim.Optimizer Create(string name, OptimizedParameters parameters) => name switch
    {
        "sgd" => optim.SGD(parameters, 0.1, momentum: 0.9),
        "muon" => new Muon(parameters, 0.01),
        _ => optim.AdamW(parameters, 0.01, eps: 1e-4),
    };

    private sealed class Numbering : ITrainerCallback
    {
        public void OnStepEnd(FitContext fit, StepInfo info) => fit.Log("number", info.Step);
    }

    private sealed class Reporter : IStepReporter
    {
        public List<StepInfo> Steps { get; } = [];

        public void OnStepEnd(FitContext fit, StepInfo info)
        {
            Assert.Equal(info.Step, fit.Position.TotalSteps);
            Steps.Add(info);
        }
    }

    private sealed class Boundaries : ITrainerCallback
    {
        public int Count { get; private set; }

        public void OnStepBoundary(FitContext fit) => Count++;
    }

    private sealed class LossScheduler(optim.Optimizer optimizer) : optim.lr_scheduler.LRScheduler(optimizer)
    {
        public List<float> Losses { get; } = [];

        public override void step(double current, int? epoch = null) => Losses.Add((float)current);

        protected override IEnumerable<double> get_lr() => [];
    }
}
