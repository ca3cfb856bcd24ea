using System.CommandLine;
using System.Text.Json;
using Skein.Jobs.Tuning;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Tuning;

/// <summary>
/// ASHA against random search for the Fashion-MNIST MLP, in optimizer steps. A promoted trial equals an uninterrupted one, so each
/// configuration is trained once, and the studies of all seeds read its validation curve.
/// </summary>
internal static class AshaBenchmark
{
    private const int Steps = 324, WarmupSteps = 16, Seeds = 20, RandomTrials = 27, ValidationSamples = 6000;

    private static readonly SearchSpace Space =
        SearchSpace.Parse("learning-rate=log(1e-4,1,13) optimizer=choice(sgd,momentum,adam) batch-size=choice(32,64,128)");

    public static Command Command()
    {
        var file = new Option<string?>("--curves") { Description = "File that keeps the validation curves for another run" };
        var command = new Command("asha", "Accuracy for a number of steps, with ASHA and with random search") { file };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            string? path = parsed.GetValue(file);
            Dictionary<string, Dictionary<long, double>> curves = File.Exists(path)
                ? JsonSerializer.Deserialize<Dictionary<string, Dictionary<long, double>>>(
                    await File.ReadAllTextAsync(path, cancellationToken))!
                : await TrainAllAsync(cancellationToken);
            if (path is not null) await File.WriteAllTextAsync(path, JsonSerializer.Serialize(curves), cancellationToken);

            const long Budget = RandomTrials * Steps;
            Func<long, double>[] random = await SearchAsync(new(Space) { Sampler = Sampler.Random, Trials = RandomTrials }, curves);
            double goal = random.Average(static best => best(Budget));
            Console.WriteLine(
                $"random search: {goal:P2} in {Budget} steps, {random.Average(static best => best(Budget / 3)):P2} in a third; "
                + $"the best configuration has {curves.Values.Max(static curve => curve[Steps]):P2}");
            foreach (Sampler sampler in (Sampler[])[Sampler.Random, Sampler.Tpe])
            {
                Func<long, double>[] asha = await SearchAsync(new(Space) { Sampler = sampler, Trials = 110, Scheduler = new() }, curves);
                long needed = Enumerable.Sequence(0, 2 * Budget, Steps / 9)
                    .FirstOrDefault(steps => asha.Average(best => best(steps)) >= goal);
                Console.WriteLine(
                    $"ASHA with {sampler}: {asha.Average(static best => best(Budget / 3)):P2} in a third of the steps, at least random "
                    + $"search's best for {asha.Zip(random).Count(static pair => pair.First(Budget / 3) >= pair.Second(Budget))} "
                    + $"seeds; the mean reaches it {(needed == 0 ? "never" : $"in {needed} steps ({needed / (double)Budget:P0})")}");
            }
        });
        return command;
    }

    /// <summary>Returns for each seed the best accuracy of a completed trial, as a function of the steps of all trials.</summary>
    private static Task<Func<long, double>[]> SearchAsync(Study study, Dictionary<string, Dictionary<long, double>> curves) =>
        Task.WhenAll(Enumerable.Range(0, Seeds).Select(async seed =>
        {
            List<(long Spent, double Accuracy)> completed = [];
            Dictionary<int, long> trained = [];
            await (study with { Seed = seed }).MaximizeAsync(trial =>
            {
                long step = trained[trial.Number] = (long)Math.Round(trial.Budget * Steps);
                double accuracy = curves[trial.DescribeParameters()][step];
                if (step == Steps) completed.Add((trained.Values.Sum(), accuracy));
                return accuracy;
            });
            return (Func<long, double>)(steps =>
                completed.Where(trial => trial.Spent <= steps).Select(static trial => trial.Accuracy).DefaultIfEmpty().Max());
        }));

    private static async Task<Dictionary<string, Dictionary<long, double>>> TrainAllAsync(CancellationToken cancellationToken)
    {
        NativeLibTorch.Load();
        Workload workload = Workload.Find("fashion-mnist")!;
        using WorkloadData data = await workload.LoadDataAsync(cancellationToken);
        long[] all = [.. Enumerable.Sequence(0L, data.Train.Count - 1, 1)];
        using InMemoryDataset validation = data.Train.Subset(all.AsSpan(0, ValidationSamples));
        using InMemoryDataset train = data.Train.Subset(all.AsSpan(ValidationSamples));
        StudyResult grid = await new Study(Space) { Sampler = Sampler.Grid }.MinimizeAsync(static _ => 0, cancellationToken);
        Dictionary<string, Dictionary<long, double>> curves = [];
        foreach (Trial trial in grid.Trials)
        {
            using nn.Module<Tensor, Tensor> model = workload.CreateModel("mlp", seed: 0);
            double rate = trial["learning-rate"];
            using optim.Optimizer optimizer = trial.Parameters["optimizer"] is "adam"
                ? optim.Adam(model.parameters(), rate)
                : optim.SGD(model.parameters(), rate, momentum: trial.Parameters["optimizer"] is "momentum" ? 0.9 : 0);
            var trainer = new Trainer(model, optimizer, workload.Loss)
            {
                BatchSize = (int)trial["batch-size"],
                LearningRate = step => rate * Math.Min((step + 1.0) / WarmupSteps, (1 + Math.Cos(Math.PI * step / Steps)) / 2),
                Callbacks = [new PauseAtRungs()],
            };
            Dictionary<long, double> curve = curves[trial.DescribeParameters()] = [];
            foreach (int rung in (int[])[Steps / 9, Steps / 3, Steps])
            {
                await trainer.FitAsync(train, 1, cancellationToken);
                curve[rung] = (await trainer.EvaluateAsync(validation, cancellationToken)).Accuracy!.Value;
            }

            Console.Error.WriteLine(
                $"{trial.DescribeParameters()}: {string.Join(' ', curve.Values.Select(static a => $"{a:P1}"))}");
        }

        return curves;
    }

    private sealed class PauseAtRungs : ITrainerCallback
    {
        public void OnStepBoundary(FitContext fit)
        {
            if (fit.Position.TotalSteps is Steps / 9 or Steps / 3 or Steps) fit.Pause();
        }
    }
}
