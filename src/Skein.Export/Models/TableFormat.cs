using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Preprocessing.Driver;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Schemas;
using Skein.Data.Storage;
using Skein.Preprocessing.Inputs;
using Skein.Workloads.Anomalies;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;
using Predictor = Skein.Data.Prediction.Predictor;

namespace Skein.Export.Models;

/// <summary>A table: one input for each column that the model uses.</summary>
internal sealed class TableFormat : InputFormat
{
    private const int BatchRows = 256;

    private readonly TablePreprocessor preprocessor;

    public TableFormat(TablePreprocessor preprocessor)
    {
        this.preprocessor = preprocessor;
        // An input cannot have an output's name. Skein's column lookup ignores underscores, so the new name still finds the column.
        string[] outputs = preprocessor.Target.IsClassification
            ? ["", ModelGraph.Prediction, ModelGraph.Probabilities]
            : preprocessor.Target.IsAbsent ? ["", ModelGraph.Prediction, AnomalyPredictor.ScoreName] : ["", ModelGraph.Prediction];
        HashSet<string> taken = [.. outputs, .. preprocessor.Columns.Select(static column => column.Name)];
        Names = [.. preprocessor.Columns.Select(column => outputs.Contains(column.Name) ? Free(column.Name) : column.Name)];

        string Free(string name) => taken.Add(name) ? name : Free(name + '_');
    }

    public override IReadOnlyList<string> Names { get; }

    public IntervalCalibration? Calibration { get; init; }

    public override long Width => preprocessor.Width;

    public override IEnumerable<string> Notices => preprocessor.Columns.Zip(Names)
        .Where(static pair => pair.First.Name != pair.Second)
        .Select(static pair => $"the column '{pair.First.Name}' is the input '{pair.Second}', because an output has its name")
        .Concat(preprocessor.Columns.OfType<DateTimeEncoder>()
            .Select(static column => $"the input '{column.Name}' takes float64 seconds since 1970-01-01 UTC"))
        .Concat(preprocessor.Columns.Where(static column => column is NumberEncoder { Offset: not 0 })
            .Select(static column => $"the input '{column.Name}' takes float64, because float32 cannot tell its values apart"))
        .Concat(preprocessor.Reading?.Window is { Columns.Count: > 0 } window
            ? [$"inputs such as '{window.AddedColumns()[0]}' are statistics of windows, which skein predict and EdgeSeries compute for you"]
            : []);

    public override Value Preprocess(GraphBuilder graph) => TableGraph.Encode(graph, preprocessor, Names);

    public override Batch Synthesize(int rows)
    {
        var random = new Random(rows);
        return ToBatch([.. preprocessor.Columns.Select(column => SyntheticColumns.Create(column, rows, random))], truth: null);
    }

    public override Task<List<Batch>> ReadAsync(string data, string? encoding, int limit, CancellationToken cancellationToken)
    {
        var table = Table.Open(data, new() { Encoding = encoding, Trained = preprocessor.Reading });
        return Task.FromResult(Read(table, limit, static _ => true, cancellationToken));
    }

    public override Task<List<Batch>> ReadSplitAsync(RunSplit split, int limit, CancellationToken cancellationToken)
    {
        TaskOptions run = split.Run;
        string? whole = run.TestData is not null && split.IsTraining ? run.Data : run.TestData;
        TableOptions reading = run.Reading with { Trained = preprocessor.Reading };
        if (whole is not null) return Task.FromResult(Read(Table.Open(whole, reading), limit, static _ => true, cancellationToken));
        if (run.Data is "") return Task.FromResult<List<Batch>>([]);
        bool isSplitByKeys = ExportData.IsFederated(run) ? run.Rules.SplitsSitesLikeTraining : run.Rules.KeepsDuplicatesTogether;
        if (isSplitByKeys) return Task.FromResult(ReadPrepared(run, split.IsTraining, limit, cancellationToken));

        // Such a run was split by the labels alone.
        Table table = Table.Open(run.Data, run.Reading);
        var reader = new TargetReader(preprocessor.Target);
        IEnumerable<double> targets = table.Read(run.SkipBadRows ? [reader.Spec, .. preprocessor.Inputs] : [reader.Spec])
            .TakeWhile(_ => !cancellationToken.IsCancellationRequested).SelectMany(batch => reader.Read(batch[0]));
        long[] counts = ValidationSplit.CountClasses(targets.Where(static truth => !double.IsNaN(truth)), preprocessor.Target.Width);
        Func<double, RowRole> roleOf = HoldOut.Of(run.ValidationSplit, run.Seed).Stratified(counts).StartRoles(run.Data);
        RowRole wanted = split.IsTraining ? RowRole.Training : RowRole.Validation;
        return Task.FromResult(Read(table, limit, truth => roleOf(truth) == wanted, cancellationToken));
    }

    public override IEnumerable<Sidecar> Sidecars(string modelFolder)
    {
        var tokenizers = new JsonObject();
        foreach ((ColumnEncoder column, string name) in preprocessor.Columns.Zip(Names))
        {
            if (TableGraph.TakesTokens(column)) tokenizers[name] = DescribeTokenizer((TokenEncoder)column);
        }

        if (tokenizers.Count == 0) yield break;
        string names = string.Join(", ", tokenizers.Select(static one => $"'{one.Key}'"));
        var file = new JsonObject { ["format"] = "skein-tokenizer", ["version"] = 1, ["inputs"] = tokenizers };
        yield return new Sidecar(
            "tokenizer.json", JsonSerializer.SerializeToUtf8Bytes(file),
            $"standard ONNX operators cannot tokenize {names}, so the file takes int64 token ids there (skein predict tokenizes for you)");
    }

    public override Predictor CreatePredictor(OnnxModel model) =>
        new TablePredictor(preprocessor, columns => ModelGraph.Predict(model, Feed(columns), preprocessor.Target), model)
        {
            Calibration = Calibration,
        };

    /// <summary>Converts the columns of <see cref="TablePreprocessor.Inputs"/> to the file's inputs.</summary>
    /// <exception cref="InvalidDataException">A vector has the wrong length.</exception>
    public Dictionary<string, OnnxTensor> Feed(IReadOnlyList<Column> columns) =>
        Names.Index().ToDictionary(static name => name.Item, name => Feed(preprocessor.Columns[name.Index], columns[name.Index]));

    private static OnnxTensor Feed(ColumnEncoder encoder, Column column) => encoder switch
    {
        TokenEncoder tokens when TableGraph.TakesTokens(tokens) => new(Tokenize(tokens, column), column.Length, tokens.Width),
        CategoryEncoder or SequenceEncoder => new(Array.ConvertAll(column.Texts.ToArray(), text => AsStored(encoder, text)), column.Length),
        DateTimeEncoder or NumberEncoder { Offset: not 0 } => new(column.Numbers.ToArray(), column.Length),
        VectorEncoder vectors =>
            new(column.Vectors.ToArray().SelectMany(vector => Elements(vectors, vector)).ToArray(), column.Length, encoder.Width),
        _ => new(Array.ConvertAll(column.Numbers.ToArray(), static value => (float)value), column.Length),
    };

    private static long[] Tokenize(TokenEncoder encoder, Column column)
    {
        var ids = new float[column.Length * encoder.Width];
        encoder.Encode(column, ids, encoder.Width);
        return Array.ConvertAll(ids, static id => (long)id);
    }

    private static JsonObject DescribeTokenizer(TokenEncoder column)
    {
        var tokenizer = new JsonObject
        {
            ["type"] = column switch { NgramEncoder => NgramVocabulary.StoredType, TextEncoder => "text", _ => "sequence" },
            ["length"] = column.Length,
            ["padding_id"] = 0,
            ["unknown_id"] = 1,
            ["vocabulary"] = Number(column.Vocabulary, TokenEncoder.FirstId),
        };
        if (column is TextEncoder { Normalizes: true }) tokenizer["normalizes"] = true;
        if (column is not NgramEncoder text) return tokenizer;
        tokenizer["ngram_length"] = text.NgramLength;
        tokenizer["ngrams"] = Number(text.Ngrams, 1);
        tokenizer["earlier_counts"] = new JsonArray([.. text.EarlierCounts.Select(static count => (JsonNode)count)]);
        return tokenizer;

        static JsonObject Number(IEnumerable<string> entries, int firstId) =>
            new(entries.Select((entry, index) => KeyValuePair.Create(entry, (JsonNode?)(firstId + index))));
    }

    // A graph knows no other padding than that of training, and a stored one may know '-1' only without its opening quote.
    private static string AsStored(ColumnEncoder encoder, string? text) =>
        encoder is CategoryEncoder known && known.IdOf(text) is > 0 and var id ? known.Values[id - 1] : text ?? "";

    private static IEnumerable<float> Elements(VectorEncoder encoder, double[]? vector) =>
        encoder.Checked(vector)?.Select(static value => (float)value) ?? Enumerable.Repeat(float.NaN, encoder.Width);

    private Batch ToBatch(Column[] columns, double[]? truth) =>
        new(Feed(columns), () => tensor(preprocessor.Encode(columns), [columns[0].Length, preprocessor.Width]), truth);

    private List<Batch> ReadPrepared(TaskOptions run, bool isTraining, int limit, CancellationToken cancellationToken)
    {
        TableDraft draft = RepeatSplit(run with { Progress = _ => cancellationToken.ThrowIfCancellationRequested() });
        ValidationSplit sides = DecidedTables.FindScoredSplit(draft);
        if (!isTraining && draft.Files.Test is { } test) return Read(test, limit, static _ => true, cancellationToken);
        // After cross-validation no rows are held out, but real rows still verify the export, without metrics.
        RowRole role = isTraining || sides.ValidationRows == 0 ? RowRole.Training : RowRole.Validation;
        Func<double, RowRole> roleOf = sides.StartRoles(run.Data);
        List<Batch> batches = Read(draft.Table, limit, truth => roleOf(truth) == role, cancellationToken);
        return isTraining || role == RowRole.Validation ? batches : batches.ConvertAll(static batch => batch with { Truth = null });
    }

    private TableDraft RepeatSplit(TaskOptions run)
    {
        TablePlan plan = TaskRegistry.PlanTable(run with { Target = preprocessor.Target.Name });
        OpenedTables files = run.OpenTables(plan);
        TableDecisions? stored = run.Decisions?.Find<TableDecisions>(TableDecisions.Name);
        if (stored is not null && DecidedTables.Follow(stored, plan, files, plan.Stages.Splitting, ReadingGroup.Alone) is { } followed)
        {
            followed.Release();
            return followed;
        }

        if (ExportData.IsFederated(run))
        {
            // A federation's job names its columns only in its schema.
            IEnumerable<(string, ColumnType)> inputs = preprocessor.Columns.Select(static column => (column.Name, column.Type));
            plan = SchemaRows.Plan(plan, files.Training, inputs, preprocessor.Target);
        }

        return TablePreparation.RunAlone(plan, files, plan.Stages.Splitting);
    }

    private List<Batch> Read(Table table, int limit, Func<double, bool> keeps, CancellationToken cancellationToken)
    {
        Target target = preprocessor.Target;
        TargetReader? reader = target.IsAbsent || table.FindColumn(target.Name) is not null ? new(target) : null;
        List<Batch> batches = [];
        ColumnSpec[] labeling = reader is null ? [] : [.. RowWeights.SpecIn(table, target.WeightColumn), reader.Spec];
        foreach (TableBatch batch in table.Read([.. preprocessor.Inputs, .. labeling]))
        {
            cancellationToken.ThrowIfCancellationRequested();
            double[]? truth = reader?.Read(batch.Columns[^1]);
            IEnumerable<int> kept = Enumerable.Range(0, batch.RowCount)
                .Where(row => truth is null || (!double.IsNaN(truth[row]) && keeps(truth[row])));
            foreach (int[] rows in kept.Take(limit).Chunk(BatchRows))
            {
                Column[] columns = [.. batch.Columns.Take(Names.Count).Select(column => column.Take(rows))];
                double[]? weights = labeling.Length > 1 ? batch.Columns[^2].Take(rows).Numbers.ToArray() : null;
                batches.Add(ToBatch(columns, truth is null ? null : Array.ConvertAll(rows, row => truth[row])) with { Weights = weights });
                limit -= rows.Length;
            }

            if (limit == 0) break;
        }

        return batches;
    }
}
