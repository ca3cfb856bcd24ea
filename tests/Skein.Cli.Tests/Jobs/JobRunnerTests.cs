using Skein.Jobs.Resolving;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>Jobs that run in this process, on custom workloads.</summary>
public sealed class JobRunnerTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-runner-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_fitted_model_trains_on_any_dataset_with_the_workloads_schedule()
    {
        List<(long Step, long Steps)> asked = [];
        Workload fitted = Linear("fitted", inputs: 3) with
        {
            LearningRateSchedule = (step, steps) =>
            {
                asked.Add((step, steps));
                return step == 0 ? 0.5 : 0;
            },
        };
        Workload.Register(Linear("fitted", inputs: 99) with
        {
            PrepareAsync = _ => Task.FromResult(new TrainingData(Ones(), Ones()) { Fitted = fitted }),
        });

        TrainSummary summary = await RunAsync("fitted");

        // From zero weights, each gradient of (w.x - 1)^2 is -2, and only the first step moves: 0.1 * 0.5 * 2.
        using var model = TrainedModel.Load(summary.ModelDirectory!, fitted);
        Assert.All(model.Module.parameters().Single().data<float>().ToArray(), static weight => Assert.Equal(0.1, weight, 1e-6));
        Assert.Equal((19, 20), asked[^1]);
        Assert.Contains("20 steps", summary.ForPeople(), StringComparison.Ordinal);
    }

    [Fact]
    public async Task The_data_is_read_once_and_its_defaults_are_filled_in()
    {
        int inspections = 0, loads = 0;
        Workload fitted = Linear("counted", inputs: 3);
        fitted = fitted with
        {
            Defaults = fitted.Defaults with { Epochs = 3, BatchSize = 2 },
            PrepareAsync = _ =>
            {
                loads++;
                return Task.FromResult(new TrainingData(Ones(), Ones()) { Fitted = fitted });
            },
        };
        Workload.Register(Linear("counted", inputs: 99) with
        {
            InspectData = () =>
            {
                inspections++;
                return new(fitted, []);
            },
        });

        new JobSpec { Workload = "counted" }.Validate();
        Assert.Equal((0, 0), (inspections, loads));
        Assert.Equal(3 * 8 / 2, (await RunAsync("counted")).Steps);
        Assert.Equal((1, 1), (inspections, loads));
    }

    [Fact]
    public void A_resize_scales_the_requested_values_and_keeps_the_rest()
    {
        var spec = new JobSpec { Elastic = "1:4", ElasticBatch = "linear", BatchSize = 96, LearningRate = 0.5 };
        PreparedJob four = Planned.Resolve(spec), one = JobResolver.Resize(four, 1), three = JobResolver.Resize(one, 3);
        Assert.Equal((24, 0.125), (one.Plan.BatchSize, one.Plan.LearningRate));
        Assert.Equal((72, 0.375), (three.Plan.BatchSize, three.Plan.LearningRate));
        Assert.Same(four.Workload, three.Workload);
        Assert.Same(four.Checkpoints, three.Checkpoints);
    }

    [Fact]
    public async Task Validation_stops_a_job_that_does_not_improve()
    {
        Workload.Register(Linear("stalled", inputs: 3) with
        {
            LearningRateSchedule = static (_, _) => 0,
            PrepareAsync = static _ => Task.FromResult(new TrainingData(Ones(), Ones()) { Validation = new(Ones()) { Patience = 2 } }),
        });
        Assert.Equal(3, (await RunAsync("stalled")).Epochs);
    }

    [Fact]
    public async Task A_model_that_does_not_fit_its_data_is_refused_and_leaves_no_directory()
    {
        Workload.Register(
            Linear("misfit", inputs: 4) with { PrepareAsync = static _ => Task.FromResult(new TrainingData(Ones(), Ones())) });
        await Assert.ThrowsAsync<UsageException>(() => RunAsync("misfit"));
        Assert.Empty(Directory.GetFileSystemEntries(folder));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_simulations_job_file_reproduces_it()
    {
        (string first, string second) = (Path.Combine(folder, "first"), Path.Combine(folder, "second"));
        await InProcess.RunAsync(
            "federated", "simulate", "--workload", "hospitals", "--strategy", "fedprox:0.1", "--clients", "3", "--rounds", "2",
            "--local-epochs", "1", "--seed", "5", "--learning-rate", "0.03", "--run-dir", first);
        await InProcess.RunAsync("train", "--config", Path.Combine(first, "job.json"), "--run-dir", second);
        Assert.Equal(TrainSummary.Read(first)!.ParameterChecksum, TrainSummary.Read(second)!.ParameterChecksum);
    }

    [Fact]
    public Task A_file_that_is_not_an_assembly_is_refused()
    {
        string file = Path.Combine(folder, "text.dll");
        File.WriteAllText(file, "text");
        return InProcess.RefusesAsync($"{file} is not a .NET assembly…", "train", "--workloads", file);
    }

    private static Workload Linear(string name, int inputs) => new()
    {
        Name = name,
        Description = name,
        Models =
        [
            new("linear", _ =>
            {
                var layer = nn.Linear(inputs, 1, hasBias: false);
                nn.init.zeros_(layer.weight!);
                return layer;
            }),
        ],
        Loss = static (output, labels) => nn.functional.mse_loss(output, labels),
        Defaults = new Hyperparameters(Epochs: 10, BatchSize: 4, Optimizer: "sgd", LearningRate: 0.1),
    };

    private static Dataset<(Tensor Features, Tensor Labels)> Ones() =>
        Dataset.Of(new int[8], static (rows, device) => (ones(rows.Count, 3, device: device), ones(rows.Count, 1, device: device)));

    private async Task<TrainSummary> RunAsync(string workload)
    {
        NativeLibTorch.Load();
        var spec = new JobSpec { Workload = workload, RunDirectory = Path.Combine(folder, "runs", "one") };
        return (await new JobRunner().RunAsync(spec, TestContext.Current.CancellationToken)).Summary!;
    }
}
