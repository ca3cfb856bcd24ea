using System.Diagnostics;
using System.Numerics.Tensors;
using Skein.Data.Prediction;
using Skein.Export.Verification;
using Skein.Workloads.Tasks;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Export.Models;

/// <summary>Runs a model and its exported file on the same raw rows, and compares their results, quality and speed.</summary>
internal sealed class ModelComparison(nn.Module<Tensor, Tensor> module, OnnxModel export, ModelGraph graph, CancellationToken token)
{
    private const int FewestTimings = 3, MaxTimings = 41;
    private const double Worse = 0.01;

    // Rounding may flip a row or two that lie on the border of their class.
    private const double BorderRows = 2;

    private static readonly TimeSpan TimingBudget = TimeSpan.FromSeconds(1);

    private readonly OriginalAndExport<Score> scores = new(new Score(graph), new Score(graph));

    /// <summary>The largest difference so far, as <see cref="Difference"/> measures it.</summary>
    public double MaxDifference { get; private set; }

    public OriginalAndExport<IReadOnlyDictionary<string, double>> Metrics => new(scores.Original.Metrics(), scores.Export.Metrics());

    /// <summary>Describes each way in which the export is noticeably slower or worse than the original.</summary>
    public static IEnumerable<string> Regressions(
        OriginalAndExport<IReadOnlyDictionary<string, double>> metrics, OriginalAndExport<double> latency, long rows)
    {
        if (latency.Export > latency.Original)
        {
            yield return $"the export is slower than the original here: it takes {latency.Export / latency.Original:F2} times as long";
        }

        foreach ((string name, double original) in metrics.Original)
        {
            double exported = metrics.Export.GetValueOrDefault(name, original);
            bool isError = name is "rmse" or "mae" or "loss" or "perplexity";
            bool isWorse = isError ? exported > (1 + Worse) * original : original - exported > Math.Max(Worse, BorderRows / rows);
            if (isWorse) yield return $"the export is worse than the original: its {name} is {exported:G4} instead of {original:G4}";
        }
    }

    /// <summary>Returns a notice if a quantized export is noticeably slower than that in float32.</summary>
    public static string[] CompareSpeed(Action runFloat, Action runQuantized)
    {
        const double Noticeable = 1.15;
        (double before, double after) = Time(runFloat, runQuantized);
        return after > Noticeable * before
            ? [$"quantization makes the export slower on this machine: it takes {after / before:F2} times as long as in float32"]
            : [];
    }

    /// <summary>Compares all rows.</summary>
    public void Run(IEnumerable<Batch> batches)
    {
        foreach (Batch batch in batches)
        {
            token.ThrowIfCancellationRequested();
            (float[] expected, float[] actual) = (Original(batch), Exported(batch));
            if (batch.Truth is { } truth)
            {
                scores.Original.Add(expected, truth, batch.Weights);
                scores.Export.Add(actual, truth, batch.Weights);
            }

            MaxDifference = Math.Max(MaxDifference, Difference.Between<float>(expected, actual, graph.Target?.Spread ?? 1));
        }
    }

    /// <exception cref="ExportException">A difference exceeds the tolerance.</exception>
    public static void RequireEqual(double difference)
    {
        if (difference <= OnnxExporter.Tolerance) return;
        throw new ExportException(
            ExportFailure.Mismatch,
            $"the export differs from the model by {difference:G3} (limit {OnnxExporter.Tolerance}), so it was not written");
    }

    /// <summary>Returns the median seconds for a batch.</summary>
    public OriginalAndExport<double> Time(Batch batch) => Time(() => Original(batch), () => export.Run(batch.Inputs));

    /// <summary>Returns the median seconds of two actions. They alternate, so that other load on the machine affects both alike.</summary>
    public static OriginalAndExport<double> Time(Action runOriginal, Action runExport)
    {
        List<double> original = [], exported = [];
        for (long start = Stopwatch.GetTimestamp();
            original.Count < FewestTimings || (original.Count < MaxTimings && Stopwatch.GetElapsedTime(start) < TimingBudget);)
        {
            original.Add(Seconds(runOriginal));
            exported.Add(Seconds(runExport));
        }

        return new(original.Order().ElementAt(original.Count / 2), exported.Order().ElementAt(exported.Count / 2));

        static double Seconds(Action run)
        {
            long start = Stopwatch.GetTimestamp();
            run();
            return Stopwatch.GetElapsedTime(start).TotalSeconds;
        }
    }

    private float[] Original(Batch batch)
    {
        using var scope = NewDisposeScope();
        using var noGradients = no_grad();
        return graph.Target is { } target
            ? ModelScoring.Predict(module, batch.Features(), target)
            : OnnxFormat.ToRuntime(module.call(batch.Features()).to(float32)).As<float>();
    }

    private float[] Exported(Batch batch)
    {
        IReadOnlyDictionary<string, OnnxTensor> outputs = export.Run(batch.Inputs);
        if (graph.Target is not { IsClassification: true } target)
        {
            if (outputs.Count == 1) return Floats(outputs.Values.Single());
            // Several outputs are packed row by row, as the module returns them.
            float[][][] parts =
                [.. graph.RawOutputs.Select(name => Floats(outputs[name])).Select(all => all.Chunk(all.Length / batch.Rows).ToArray())];
            return [.. Enumerable.Range(0, batch.Rows).SelectMany(row => parts.SelectMany(part => part[row]))];
        }

        float[] probabilities = outputs[ModelGraph.Probabilities].As<float>();
        IEnumerable<string> decided = probabilities.Chunk(target.Width).Select(row => target.Labels[target.Decide(row)]);
        return outputs[ModelGraph.Prediction].As<string>().SequenceEqual(decided)
            ? probabilities
            : throw new ExportException(ExportFailure.Mismatch, "the export's predictions do not follow from its probabilities");
    }

    private static float[] Floats(OnnxTensor tensor) =>
        tensor.Values as float[] ?? Array.ConvertAll(Difference.ToDoubles(tensor), static value => (float)value);

    private sealed class Score(ModelGraph graph)
    {
        private readonly Evaluation? evaluation = graph.Target is { } target ? new(target) : null;
        private double surprise;
        private long tokens, correct;

        public void Add(float[] outputs, double[] truth, double[]? weights)
        {
            evaluation?.Add(outputs, truth, weights);
            if (!graph.IsLanguageModel) return;
            int vocabulary = outputs.Length / truth.Length;
            var shifted = new float[vocabulary];
            foreach ((int position, double next) in truth.Index())
            {
                ReadOnlySpan<float> logits = outputs.AsSpan(position * vocabulary, vocabulary);
                int best = TensorPrimitives.IndexOfMax(logits);
                TensorPrimitives.Subtract(logits, logits[best], shifted);
                TensorPrimitives.Exp(shifted, shifted);
                surprise += Math.Log(TensorPrimitives.Sum(shifted)) + logits[best] - logits[(int)next];
                (tokens, correct) = (tokens + 1, correct + (best == next ? 1 : 0));
            }
        }

        public IReadOnlyDictionary<string, double> Metrics() => evaluation is { Rows: > 0 } ? evaluation.Metrics()
            : tokens == 0 ? new Dictionary<string, double>()
            : new() { ["loss"] = surprise / tokens, ["perplexity"] = Math.Exp(surprise / tokens), ["accuracy"] = (double)correct / tokens };
    }
}
