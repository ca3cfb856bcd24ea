using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The sums of an evaluation, on this rank and then over all.</summary>
internal sealed class EvaluationTotals
{
    private readonly SortedDictionary<string, (double Sum, double Weight)> metrics = new(StringComparer.Ordinal);

    // Scaled is the sum times the term's factor.
    private readonly SortedDictionary<string, (double Sum, double Scaled, double Weight)> terms = new(StringComparer.Ordinal);
    private double loss;
    private double weight;
    private double correct;
    private double labelled;
    private bool hasNonClassLabels;

    /// <summary>The samples so far.</summary>
    public double Samples { get; private set; }

    /// <summary>Takes the outputs and the labels of the current batch, or null.</summary>
    public Action<Tensor, Tensor>? OutputsComputed { get; set; }

    /// <summary>True if the sum of the losses is finite.</summary>
    public bool IsFinite => double.IsFinite(loss);

    /// <summary>Adds a sum of losses, and its weight.</summary>
    public void Add(double sum, double itsWeight, int samples)
    {
        loss += sum;
        weight += itsWeight;
        Samples += samples;
    }

    /// <summary>Adds a loss and what is measured besides.</summary>
    public void Add(LossSum sum, int samples)
    {
        LossTerm term = LossTerm.Of(sum);
        Add(term.Value, term.Weight!.Value, samples);
        AddMetrics(sum);
    }

    /// <summary>Adds the terms of a loss, unless the batch is a dummy of 0 samples.</summary>
    public void Add(LossTerms sums, int samples)
    {
        if (samples == 0) return;
        Samples += samples;
        foreach ((string name, LossSum sum, double factor) in sums.All)
        {
            LossTerm term = LossTerm.Of(sum);
            double value = term.Value;
            loss += value;
            (double Sum, double Scaled, double Weight) before = terms.GetValueOrDefault(name);
            terms[name] = (before.Sum + value, before.Scaled + (factor * value), before.Weight + sum.Weight);
            AddMetrics(sum);
        }
    }

    /// <summary>
    /// Counts labels that are the class of the largest output. A label below 0 is no class: it marks what is not to count.
    /// </summary>
    public void Classify(Tensor output, Tensor labels)
    {
        // The largest of one output would always be class 0.
        if (labels.dtype != ScalarType.Int64 || labels.dim() != 1 || output.shape is not [_, > 1])
        {
            hasNonClassLabels = true;
            return;
        }

        correct += (long)output.argmax(1).eq(labels).sum().ReadNumber();
        labelled += (long)labels.ge(0).sum().ReadNumber();
    }

    /// <summary>Counts labels of 0 or 1 that agree with whether the sample's single output exceeds a threshold.</summary>
    public void Classify(Tensor output, Tensor labels, float threshold)
    {
        correct += (long)output.flatten().gt(threshold).eq(labels.flatten().ne(0)).sum().ReadNumber();
        labelled += labels.numel();
    }

    /// <summary>Adds up over all ranks. Collective.</summary>
    /// <param name="strategy">The ranks'.</param>
    /// <param name="isCancelled">Whether this rank was; true afterwards if any was.</param>
    public void AllReduce(Strategy strategy, ref bool isCancelled)
    {
        string names = string.Join('\0', metrics.Keys);
        Span<double> sums =
        [
            loss, weight, correct, labelled, Samples, hasNonClassLabels ? 1 : 0, isCancelled ? 1 : 0, metrics.Count > 0 ? 1 : 0, names.Length,
            terms.Count,
        ];
        strategy.Sum(sums);
        (loss, weight, correct, labelled, Samples) = (sums[0], sums[1], sums[2], sums[3], sums[4]);
        (hasNonClassLabels, isCancelled) = (sums[5] > 0, sums[6] > 0);
        if (sums[7] > 0 && !isCancelled) AllReduceMetrics(strategy, names, (int)sums[7], sums[8]);
        if (sums[9] > 0 && !isCancelled) AllReduceTerms(strategy);
    }

    /// <summary>Returns the result, once all is added up.</summary>
    public EvaluationReport Report()
    {
        double mean = terms.Count == 0 ? loss / weight : terms.Values.Sum(static term => term.Weight > 0 ? term.Scaled / term.Weight : 0);
        var report = new EvaluationReport(mean, hasNonClassLabels || labelled == 0 ? null : correct / labelled, (long)Samples);
        Dictionary<string, double> means = metrics.ToDictionary(static metric => metric.Key, static metric => metric.Value.Sum / metric.Value.Weight);
        foreach ((string name, (double sum, _, double itsWeight)) in terms) means[name] = sum / itsWeight;
        return means.Count == 0 ? report : report with { Metrics = means };
    }

    private void AllReduceTerms(Strategy strategy)
    {
        foreach (string name in TermNames.AllGather(strategy, terms.Keys))
        {
            (double sum, double scaled, double itsWeight) = terms.GetValueOrDefault(name);
            double[] sums = [sum, scaled, itsWeight];
            strategy.Sum(sums);
            terms[name] = (sums[0], sums[1], sums[2]);
        }
    }

    private void AddMetrics(LossSum sum)
    {
        foreach ((string name, Func<(double, double)> measure) in sum.Metrics ?? []) AddMetric(name, measure());
    }

    private void AddMetric(string name, (double Sum, double Weight) part)
    {
        (double before, double weightBefore) = metrics.GetValueOrDefault(name);
        metrics[name] = (before + part.Sum, weightBefore + part.Weight);
    }

    // Ranks that had no output do not know what is measured: those that do tell them the names, letter by letter.
    private void AllReduceMetrics(Strategy strategy, string names, int owners, double length)
    {
        double[] characters = new double[(int)(length / owners)];
        if (metrics.Count > 0 && names.Length == characters.Length) names.Select(static character => (double)character).ToArray().CopyTo(characters, 0);
        strategy.Sum(characters);
        string common = string.Concat(characters.Select(character => (char)(character / owners)));
        string[] all = common.Split('\0');
        double[] values = new double[(2 * all.Length) + 1];
        // Ranks that differ say so to all, or some would go on.
        if (metrics.Count > 0 && names != common) values[^1] = 1;
        else
        {
            foreach ((int i, (double sum, double itsWeight)) in metrics.Values.Index())
            {
                (values[2 * i], values[(2 * i) + 1]) = (sum, itsWeight);
            }
        }

        strategy.Sum(values);
        if (values[^1] > 0)
        {
            throw new InvalidOperationException("the ranks report different metrics: return the same metric names on every rank");
        }

        foreach ((int i, string name) in all.Index()) metrics[name] = (values[2 * i], values[(2 * i) + 1]);
    }
}
