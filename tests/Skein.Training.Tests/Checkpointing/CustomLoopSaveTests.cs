using Skein.Training.Checkpointing;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A custom loop resumes from its last save, whatever position it gives, and hears of a schedule that has restarted.</summary>
public sealed class CustomLoopSaveTests : IDisposable
{
    private const int StepsPerEpoch = 2;
    private const double Rate = 0.5;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-loop-saves-").FullName;
    private readonly List<string> warnings = [];

    private CheckpointOptions Options =>
        new(directory) { Resume = true, IsSynchronous = true, Warned = warnings.Add, Resumed = static _ => { } };

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("epoch only", true)]
    [InlineData("epoch only", false)]
    [InlineData("steps of the epoch", true)]
    [InlineData("falling", true)]
    [InlineData("from zero", true)]
    [InlineData("total", true)]
    public void A_resume_starts_from_the_last_save(string numbering, bool callsStep)
    {
        TrainingPosition Describe(int epochs) => new()
        {
            Epoch = epochs,
            TotalSteps = numbering switch
            {
                "epoch only" => 0,
                "steps of the epoch" => StepsPerEpoch,
                "falling" => 10 - epochs,
                "from zero" => epochs - 1,
                _ => epochs * StepsPerEpoch,
            },
        };

        Train(new SingleProcess(), 3, Describe, callsStep: callsStep);
        Assert.Equal(Describe(3), Train(new SingleProcess(), 5, Describe, callsStep: callsStep).Loaded);
        Assert.Equal((Describe(5), -5 * StepsPerEpoch * Rate), Train(new SingleProcess(), 5, Describe, callsStep: callsStep));
        Assert.Empty(warnings);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("local")]
    public async Task All_ranks_save_under_the_same_step(string kind)
    {
        Task<(TrainingPosition? Loaded, double Weight)[]> RunAsync() =>
            RankThreads.Run(2, group => Train(Strategies.Create(kind, group), 3, static epochs => new() { Epoch = epochs }));
        await RunAsync();
        Assert.All(await RunAsync(), static rank => Assert.Equal(3, rank.Loaded?.Epoch));
        Assert.Equal(3 * StepsPerEpoch, new CheckpointFolder(Options.Storage).FindLatestStep());
    }

    [Fact]
    public void A_step_is_still_written_only_once()
    {
        using var strategy = new SingleProcess();
        using Linear model = CreateModel();
        using SGD optimizer = optim.SGD(model.parameters(), Rate);
        strategy.Attach(model, optimizer);
        using var checkpoints = new TrainingCheckpoints(Options, strategy);
        strategy.Step(optimizer);
        checkpoints.Save(model, optimizer, new TrainingPosition { Step = 1, TotalSteps = 1 });
        checkpoints.Save(model, optimizer, new TrainingPosition { Epoch = 1, TotalSteps = 1 });
        Assert.Equal((1, 1), (checkpoints.Written, checkpoints.Latest));
    }

    [Theory]
    [InlineData("replayed")]
    [InlineData("computed")]
    [InlineData("cyclic")]
    [InlineData("lowered")]
    public void A_schedule_that_continues_is_accepted(string schedule)
    {
        TrainWithSchedule(schedule, epochs: 4);
        TrainWithSchedule(schedule, epochs: 6);
        Assert.Empty(warnings);
    }

    [Fact]
    public void A_scheduler_that_restarts_is_refused_and_the_repaired_program_resumes()
    {
        TrainWithSchedule("restarted", epochs: 4);
        var error = Assert.Throws<InvalidOperationException>(() => TrainWithSchedule("restarted", epochs: 6));
        Assert.Matches(@"0.03125 .* 0.5,.*scheduler.step\(\)", error.Message);
        double sumOfRates = Enumerable.Range(0, 6).Sum(static epoch => Rate * Math.Pow(0.5, epoch));
        Assert.Equal(-StepsPerEpoch * sumOfRates, TrainWithSchedule("replayed", epochs: 6));
    }

    [Fact]
    public void A_first_warm_restart_at_the_checkpoint_is_only_warned_about()
    {
        TrainWithSchedule("cyclic", epochs: 2);
        Assert.Equal(-StepsPerEpoch * 3 * Rate, TrainWithSchedule("cyclic", epochs: 4));
        Assert.Single(warnings);
    }

    private double TrainWithSchedule(string schedule, int epochs) =>
        Train(new SingleProcess(), epochs, static done => new() { Epoch = done, TotalSteps = done }, (optimizer, start) =>
        {
            if (schedule is "restarted" or "replayed")
            {
                optim.lr_scheduler.LRScheduler scheduler = optim.lr_scheduler.ExponentialLR(optimizer, 0.5);
                for (int epoch = 0; schedule == "replayed" && epoch < start; epoch++) scheduler.step();
                return (null, scheduler.step);
            }

            return (SetRate, null);

            void SetRate(int epoch) => optimizer.ParamGroups.Single().LearningRate =
                Rate / (schedule == "computed" ? 1 + epoch : schedule == "cyclic" ? 1 + (epoch % 2) : epochs);
        }).Weight;

    private static Linear CreateModel()
    {
        Linear model = Models.Seeded(1, static () => nn.Linear(1, 1, hasBias: false));
        nn.init.zeros_(model.weight);
        return model;
    }

    // The gradient is 1, so that the weight is minus the sum of all steps' rates.
    private (TrainingPosition? Loaded, double Weight) Train(
        Strategy created, int epochs, Func<int, TrainingPosition> describe,
        Func<optim.Optimizer, int, (Action<int>? BeginEpoch, Action? EndEpoch)>? createSchedule = null, bool callsStep = true)
    {
        using Strategy strategy = created;
        using Linear model = CreateModel();
        using SGD optimizer = optim.SGD(model.parameters(), Rate);
        strategy.Attach(model, optimizer);
        using var checkpoints = new TrainingCheckpoints(Options, strategy);
        TrainingPosition? loaded = checkpoints.Load(model, optimizer);
        int start = loaded?.Epoch ?? 0;
        (Action<int>? beginEpoch, Action? endEpoch) = createSchedule?.Invoke(optimizer, start) ?? default;
        for (int epoch = start; epoch < epochs; epoch++)
        {
            beginEpoch?.Invoke(epoch);
            for (int step = 0; step < StepsPerEpoch; step++)
            {
                using DisposeScope scope = NewDisposeScope();
                optimizer.zero_grad();
                model.call(ones(1, 1)).sum().backward();
                if (callsStep) strategy.Step(optimizer);
                else optimizer.step();
            }

            endEpoch?.Invoke();
            checkpoints.Save(model, optimizer, describe(epoch + 1));
        }

        checkpoints.Complete();
        return (loaded, model.weight.ToDouble());
    }
}
