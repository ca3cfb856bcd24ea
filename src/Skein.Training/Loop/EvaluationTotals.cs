using Skein.Training.Losses;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// Accumulates the loss, accuracy and metrics of an evaluation. Each rank adds its batches, <see cref="AllReduce"/> sums over the ranks,
/// and <see cref="Report"/> computes the means.
/// </summary>
internal sealed class EvaluationTotals
{
    private readonly SortedDictionary<string, (double Sum, double Weight)> metrics = new(StringComparer.Ordinal);

    // The terms of a loss with several terms. Scaled is the sum times the term's factor.
    private readonly SortedDictionary<string, (double Sum, double Scaled, double Weight)> terms = new(StringComparer.Ordinal);
    private double loss;
    private double weight;
    private double correct;
    private double labelled;
    private bool hasNonClassLabels;

    /// <summary>The number of samples so far.</summary>
    public double Samples { get; private set; }

    /// <summary>Receives the outputs and labels of the current batch; null if no metric needs them.</summary>
    public Action<Tensor, Tensor>? OutputsComputed { get; set; }

    /// <summary>True if the sum of the losses is finite.</summary>
    public bool IsFinite => double.IsFinite(loss);

    /// <summary>Adds a sum of losses, and its weight.</summary>
    public void Add(double sum, double sumWeight, int samples)
    {
        loss += sum;
        weight += sumWeight;
        Samples += samples;
    }

    /// <summary>Adds a summed loss and its metrics.</summary>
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

    /// <summary>Counts the samples whose argmax equals their label. Negative labels are ignored, like <c>ignore_index</c>.</summary>
    public void Classify(Tensor output, Tensor labels)
    {
        // With a single output, the argmax would always be class 0.
        if (labels.dtype != ScalarType.Int64 || labels.dim() != 1 || output.shape is not [_, > 1])
        {
            hasNonClassLabels = true;
            return;
        }

        correct += (long)output.argmax(1).eq(labels).sum().ReadNumber();
        labelled += (long)labels.ge(0).sum().ReadNumber();
    }

    /// <summary>Counts the correct binary predictions. A sample is predicted as 1 if its single output exceeds the threshold.</summary>
    public void Classify(Tensor output, Tensor labels, float threshold)
    {
        correct += (long)output.flatten().gt(threshold).eq(labels.flatten().ne(0)).sum().ReadNumber();
        labelled += labels.numel();
    }

    /// <summary>Sums the totals over all ranks. Collective.</summary>
    /// <param name="strategy">The strategy that connects the ranks.</param>
    /// <param name="isCancelled">Whether this rank was cancelled; on return, whether any rank was cancelled.</param>
    public void AllReduce(Strategy strategy, ref bool isCancelled)
    {
        string names = string.Join('\0', metrics.Keys);
        Span<double> sums =
        [
            loss, weight, correct, labelled, Samples,
            hasNonClassLabels ? 1 : 0, isCancelled ? 1 : 0, metrics.Count > 0 ? 1 : 0, names.Length, terms.Count,
        ];
        strategy.Sum(sums);

        const int NonClassRanks = 5, CancelledRanks = 6, RanksWithMetrics = 7, NamesLength = 8, TermCount = 9;
        (loss, weight, correct, labelled, Samples) = (sums[0], sums[1], sums[2], sums[3], sums[4]);
        hasNonClassLabels = sums[NonClassRanks] > 0;
        isCancelled = sums[CancelledRanks] > 0;
        if (isCancelled) return;
        if (sums[RanksWithMetrics] > 0) AllReduceMetrics(strategy, names, (int)sums[RanksWithMetrics], sums[NamesLength]);
        if (sums[TermCount] > 0) AllReduceTerms(strategy);
    }

    /// <summary>Returns the means. Call it after <see cref="AllReduce"/>.</summary>
    public EvaluationReport Report()
    {
        double mean = terms.Count == 0 ? loss / weight : terms.Values.Sum(static term => term.Weight > 0 ? term.Scaled / term.Weight : 0);
        var report = new EvaluationReport(mean, hasNonClassLabels || labelled == 0 ? null : correct / labelled, (long)Samples);
        var means = metrics.ToDictionary(static metric => metric.Key, static metric => metric.Value.Sum / metric.Value.Weight);
        foreach ((string name, (double sum, _, double sumWeight)) in terms) means[name] = sum / sumWeight;
        return means.Count == 0 ? report : report with { Metrics = means };
    }

    private void AllReduceTerms(Strategy strategy)
    {
        foreach (string name in TermNames.AllGather(strategy, terms.Keys))
        {
            (double sum, double scaled, double sumWeight) = terms.GetValueOrDefault(name);
            double[] sums = [sum, scaled, sumWeight];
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

    private void AllReduceMetrics(Strategy strategy, string localNames, int ranksWithMetrics, double totalNamesLength)
    {
        // A rank without outputs does not know the metrics' names. It learns them as the mean of the other ranks' character codes.
        double[] codes = new double[(int)(totalNamesLength / ranksWithMetrics)];
        if (metrics.Count > 0 && localNames.Length == codes.Length) codes = [.. localNames.Select(static character => (double)character)];
        strategy.Sum(codes);
        string commonNames = string.Concat(codes.Select(code => (char)(code / ranksWithMetrics)));
        string[] names = commonNames.Split('\0');

        // The sum and the weight of each metric. The last slot counts the ranks with other names, so that all ranks throw together.
        double[] values = new double[(2 * names.Length) + 1];
        if (metrics.Count > 0 && localNames != commonNames)
        {
            values[^1] = 1;
        }
        else
        {
            foreach ((int i, (double Sum, double Weight) metric) in metrics.Values.Index()) (values[2 * i], values[(2 * i) + 1]) = metric;
        }

        strategy.Sum(values);
        if (values[^1] > 0)
        {
            throw new InvalidOperationException("the ranks report different metrics: return the same metric names on every rank");
        }

        foreach ((int i, string name) in names.Index()) metrics[name] = (values[2 * i], values[(2 * i) + 1]);
    }
}
