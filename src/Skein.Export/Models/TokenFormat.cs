using Skein.Workloads.Language;
using Skein.Workloads.Pretraining;

namespace Skein.Export.Models;

/// <summary>A language model's token ids: int64 [batch, length], with any length up to the context.</summary>
internal sealed class TokenFormat(ModelDescription description, string? folder) : TensorFormat(description)
{
    private const string LengthAxis = "length";
    private const int TracedLength = 16, ByteTokens = 256;

    public override IReadOnlyList<string> Names => ["tokens"];

    public override IReadOnlyList<DynamicAxis> DynamicAxes =>
        Context < 3 ? base.DynamicAxes : [.. base.DynamicAxes, new(0, 1, LengthAxis, Context)];

    public override IEnumerable<string> Notices =>
        [$"the input 'tokens' takes up to {Context} token ids{(Field<string>("tokenizer") == "bytes" ? ": the text's UTF-8 bytes" : "")}"];

    protected override int BatchRows => 1;

    private long Context => Shape[0];

    private int Vocabulary => Description.Preprocessing!.ContainsKey("vocabulary") ? Field<int>("vocabulary") : ByteTokens;

    public override Value Preprocess(GraphBuilder graph) =>
        graph.Input(Names[0], DataType.Int64, ModelGraph.BatchAxis, DynamicAxes.Count > 1 ? LengthAxis : Context);

    // The logits of one full window are already large.
    public override Batch Synthesize(int rows) => base.Synthesize(1);

    public override Tensor Example(Batch synthetic) => synthetic.Features().narrow(1, 0, Math.Min(Context, TracedLength));

    public override Task<List<Batch>> ReadAsync(string data, string? encoding, int limit, CancellationToken cancellationToken)
    {
        var split = new RunSplit(new() { Data = data, Encoding = encoding }, Workload.Find(Description.Architecture.Workload));
        return ReadSplitAsync(split, limit, cancellationToken);
    }

    public override Task<List<Batch>> ReadSplitAsync(RunSplit split, int limit, CancellationToken cancellationToken)
    {
        if (Description.PreprocessingKind != LanguageModel.PreprocessingKind)
        {
            bool hasData = split.Run.Data.Length > 0 && folder is not null;
            split = split with { Workload = hasData ? PretrainingTask.OpenSplits(folder!, (int)Context, split.Run) : null };
        }
        else if (split.Workload is { Language: not null } workload)
        {
            string? text = split.Run.Data is [_, ..] data ? data : split.Run.Text;
            LanguageOptions options = LanguageModel.OptionsOf(Description) with { TextFile = text };
            split = split with { Workload = TextWindows.Fit(workload.WithLanguage(Description.Architecture.Model, options), split.Run) };
        }

        return base.ReadSplitAsync(split, limit, cancellationToken);
    }

    public override IEnumerable<Sidecar> Sidecars(string modelFolder) => Directory.EnumerateFiles(modelFolder, "tokenizer.*")
        .Select(static file =>
            new Sidecar(Path.GetFileName(file), File.ReadAllBytes(file), "standard ONNX operators cannot tokenize text"));

    protected override Tensor RandomFeatures(int rows, Generator random) =>
        (rand([rows, Context], generator: random) * Vocabulary).to(int64);
}
