using System.Globalization;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>A program whose trainer names no strategy. Each rank prints its steps, and the main rank the outputs of the model.</summary>
internal static class LaunchedTrainerProgram
{
    /// <param name="mode">
    /// <c>plain</c>; <c>group</c> to make a process group first; <c>own</c> to name a strategy; <c>one-rank</c> to train only on rank 0; or
    /// <c>separate</c> to train a model on each rank.
    /// </param>
    public static async Task RunAsync(string mode)
    {
        await using ProcessGroup? group = mode is "group" or "own" ? await ProcessGroup.InitializeAsync() : null;
        random.manual_seed(3);
        using InMemoryDataset data = new(randn(240, 4), randint(0, 3, [240]));
        using var model = nn.Sequential(nn.Linear(4, 16), nn.Tanh(), nn.Linear(16, 3));
        using var optimizer = optim.Adam(model.parameters(), 0.01);
        using Strategy? strategy = mode switch { "own" => new DataParallel(group!), "separate" => new SingleProcess(), _ => null };
        long samples = 0;
        Trainer trainer = strategy is null
            ? new(model, optimizer, nn.CrossEntropyLoss()) { BatchSize = 24, StepCompleted = Count }
            : new(model, optimizer, nn.CrossEntropyLoss()) { BatchSize = 24, StepCompleted = Count, Strategy = strategy };
        if (mode == "one-rank" && Environment.GetEnvironmentVariable("RANK") != "0") return;

        await trainer.FitAsync(data, epochs: 2);
        EvaluationReport halfway = await trainer.EvaluateAsync(data);
        await trainer.FitAsync(data, epochs: 2);
        using Tensor outputs = await trainer.PredictAsync(data);
        Console.WriteLine($"trained {samples} samples with {trainer.Strategy.GetType().Name} in {trainer.MixedPrecision?.Type}");
        double[] numbers = [halfway.Loss, .. outputs.data<float>().Take(30)];
        string text = string.Join(' ', numbers.Select(static number => number.ToString(CultureInfo.InvariantCulture)));
        if (trainer.Strategy.IsMain) Console.WriteLine($"result {text}");

        void Count(StepInfo step) => samples += step.OwnSamples;
    }
}
