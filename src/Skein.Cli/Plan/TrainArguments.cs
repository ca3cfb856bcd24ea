using Skein.Cli.Train;
using Skein.Cli.Train.Strategies;
using Skein.Training.Planning;

namespace Skein.Cli.Plan;

/// <summary>Writes the command that trains by a plan.</summary>
internal static class TrainArguments
{
    public static string Command(PlanPrediction prediction, PlanOptions options)
    {
        string[] words = ["skein", .. Of(prediction.Plan, options), TrainSyntax.PlannedStep.Name, $"{prediction.StepSeconds:0.######}"];
        return string.Join(' ', words.Select(Quote));
    }

    public static IEnumerable<string> Of(ParallelPlan plan, PlanOptions options)
    {
        string[] sharing = options.Workers > 1 ? ["--workers", $"{options.Workers}", .. Strategy(plan)] : [];
        return ["train", .. options.TrainArguments, .. sharing];
    }

    private static IEnumerable<string> Strategy(ParallelPlan plan)
    {
        (int data, int stages, int tensor) = (plan.Data, plan.Stages, plan.Tensor);
        string strategy = (data > 1, stages > 1, tensor > 1) switch
        {
            (true, false, false) => plan.Zero is null ? DataParallelTraining.Ddp : MeshTraining.Sharded,
            (false, true, false) => MeshTraining.Pipeline,
            (false, false, true) => MeshTraining.Tensor,
            _ => MeshTraining.Mesh,
        };
        yield return "--strategy";
        yield return strategy;
        if (strategy == MeshTraining.Mesh)
        {
            yield return "--mesh";
            yield return plan.Mesh.ToString();
        }

        if (plan.Zero is { } zero)
        {
            yield return "--zero";
            yield return $"{(int)zero}";
        }

        if (plan.Schedule is null) yield break;
        yield return "--schedule";
        yield return plan.Schedule.ToString();
        yield return "--micro-batches";
        yield return $"{plan.MicroBatches}";
    }

    private static string Quote(string argument) =>
        argument.All(static letter => char.IsAsciiLetterOrDigit(letter) || "-_./:=,".Contains(letter, StringComparison.Ordinal))
            ? argument
            : $"'{argument.Replace("'", "'\\''", StringComparison.Ordinal)}'";
}
