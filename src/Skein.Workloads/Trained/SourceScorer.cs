using Skein.Training;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;

namespace Skein.Workloads.Trained;

/// <summary>The total loss of one source folder. Data without sources has one, whose name is null.</summary>
internal sealed record SourceLoss(string? Name, double Nats, TextSize Size)
{
    public static SourceLoss Sum(string? name, SourceLoss[] parts) =>
        new(name, parts.Sum(static part => part.Nats), TextSize.Sum(parts.Select(static part => part.Size)));

    public double? ToBitsPerByte() => Size.ToBitsPerByte(Nats / Size.Tokens);
}

/// <summary>Adds up a whole model's losses on unpacked sequences, by their source folders.</summary>
internal sealed class SourceScorer(nn.Module<Tensor, Tensor> module, SequenceDataset data, TextTokenizer tokenizer)
{
    private readonly TextMeter meter = new(tokenizer);
    private readonly Device device = ModelScoring.DeviceOf(module);
    private readonly SourceLoss[] totals =
        [.. data.Split.Corpus.SourceNames.DefaultIfEmpty().Select(static name => new SourceLoss(name, Nats: 0, Size: default))];

    public void Add(long sequence)
    {
        using var noGradient = no_grad();
        using var scope = NewDisposeScope();
        Tensor logits = module.call(data.Gather([sequence], device).Features).to(float32);
        foreach ((int source, int[] values) in SourceSequences.Separate(data.Split.Corpus, data.Split.RangesOf(sequence)[0]))
        {
            long[] labels = Array.ConvertAll(values[1..], static value => value < 0 ? SequenceDataset.Ignored : value);
            LossSum loss = LossSum.CrossEntropy(logits, tensor(labels).unsqueeze(0).to(device), classDimension: -1);
            (string? name, double nats, TextSize size) = totals[source];
            totals[source] = new(name, nats + loss.Sum.item<float>(), size.Add(meter.Measure(values)));
        }
    }

    /// <summary>Returns the totals of all ranks, whose hosts may have different folders. Collective.</summary>
    public SourceLoss[] Gather(ReadingGroup group)
    {
        // JSON cannot carry the NaN of a diverged model.
        double[] nats = group.Concat(Array.ConvertAll(totals, static total => total.Nats));
        SourceLoss[][] ofRanks = group.AllGather(Array.ConvertAll(totals, static total => total with { Nats = 0 }));
        IEnumerable<SourceLoss> all = ofRanks.SelectMany(static ofRank => ofRank).Select((total, at) => total with { Nats = nats[at] });
        return [.. all.GroupBy(static total => total.Name, static (name, parts) => SourceLoss.Sum(name, [.. parts]))];
    }
}
