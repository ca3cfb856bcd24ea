using System.Diagnostics.CodeAnalysis;
using Skein.Data.Images;
using Skein.Edge.Runtime;
using Skein.Preprocessing.Inputs;
using Skein.Preprocessing.Records;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Edge.Serving;

/// <summary>Opens a file as the successor of <paramref name="previous"/>, which is null for the first version.</summary>
/// <exception cref="InvalidDataException">The model does not run, or breaks the <see cref="ModelContract"/>.</exception>
internal delegate ModelVersion VersionLoader(OnnxModel model, ModelVersion? previous);

/// <summary>
/// One loaded file of a served model, with the class that runs its task. It is freed once it is no longer current and its last call has
/// ended. Loading includes a trial call, which shows that the graph runs and spares the first request the runtime's lazy initialization.
/// </summary>
internal sealed class ModelVersion
{
    private readonly IDisposable runner;
    private readonly ModelContract first;
    private readonly SpareColumns spare;
    private int users = 1;
    private volatile bool isRunOnTensors;

    private ModelVersion(OnnxModel model, IDisposable runner, ModelContract own, ModelVersion? previous)
    {
        (Model, this.runner, Labels, first) = (model, runner, own.Labels, previous?.first ?? own);
        PixelRange = PixelInput.Of(model)?.ScanRange;
        isRunOnTensors = previous?.isRunOnTensors == true;
        spare = previous?.spare ?? new((runner as EdgeForecaster)?.Forecaster.Plan.OmittedColumns ?? []);
        ModelContract supplied = first with { Inputs = [.. first.Inputs, .. spare.Names] };
        if ((supplied.FindBreach(own) ?? previous?.FindBreachForRun(model)) is not { } breach) return;
        throw new InvalidDataException($"{model.Name} {breach}: if that is intended, restart the program");
    }

    public OnnxModel Model { get; }

    public IReadOnlyList<string> Labels { get; }

    public PixelRange? PixelRange { get; }

    /// <summary>Null unless the model computes windows.</summary>
    public EdgeSeries? Series { get; private init; }

    /// <summary>Empty unless the model predicts for the rows of a table.</summary>
    public ColumnMonitor[] Monitors { get; private init; } = [];

    public string Sha256 { get; set; } = "";

    public DateTimeOffset LoadedAt { get; set; }

    /// <summary>The <see cref="VersionLoader"/> for any task.</summary>
    public static ModelVersion Load(OnnxModel model, ModelVersion? previous)
    {
        string? task = model.ReadTask();
        string[] tensors = DescribeTensors(model);
        string[] outputs = [.. model.Outputs.Select(static output => output.Name)];
        switch (task)
        {
            case "recommend":
                var recommender = new EdgeRecommender(model);
                RequireNumbers(model, recommender.Recommend([]).Select(static item => item.Score));
                return new(model, recommender, new(task, null, [], []), previous);
            case "forecast":
                var forecaster = new EdgeForecaster(model);
                RequireNumbers(model, EdgeForecaster.Running(model)(new float[forecaster.Forecaster.Width], 1));
                ForecastPlan plan = forecaster.Forecaster.Plan;
                string series = (plan.Groups().Count switch { 0 => "one series", 1 => "several series", var n => $"series of {n} columns" })
                    + (plan.SummedBy is null ? "" : $" summed by {plan.SummedBy}");
                return new(model, forecaster, new(task, plan.Target, [], plan.ReadColumns(), series, plan.Horizon), previous);
            case "detection":
                var detector = new EdgeDetector(model);
                RequireNumbers(model, detector.Detect([0], 1, 1).Select(static box => box.Score));
                return new(model, detector, new(task, null, detector.Labels, []), previous);
            case EdgeSegmenter.Task:
                var segmenter = new EdgeSegmenter(model);
                RequireNumbers(model, segmenter.ComputeLogits(new byte[segmenter.StackLength]));
                // Masks hold the indices of the classes, so a later version must keep their order.
                return new(model, segmenter, new(task, string.Join(", ", segmenter.Labels), segmenter.Labels, []), previous);
            case not null when outputs.Contains(PredictionOutputs.Predicted):
                return OfPredictor(new EdgePredictor(model), tensors, previous);
            default:
                return new(model, model, new(task, string.Join(", ", outputs), [], tensors), previous);
        }
    }

    /// <summary>The <see cref="VersionLoader"/> for records. A later version may use any of their members.</summary>
    public static ModelVersion Load<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(OnnxModel model, ModelVersion? previous)
    {
        var untyped = new EdgePredictor(model);
        var predictor = new EdgePredictor<TRow>(untyped, SeriesOf(untyped, previous));
        ModelVersion version = OfTable(untyped, predictor, predictor.Series, [], previous);
        if (previous is not null) predictor.BindResultTypesOf(previous.As<EdgePredictor<TRow>>());
        return version;
    }

    /// <exception cref="InvalidOperationException">Another class runs the model's task.</exception>
    public T As<T>() where T : class => runner as T ?? throw new InvalidOperationException(
        $"{Model.Name} has the task '{first.Task}': call " + runner switch
        {
            EdgeRecommender => nameof(ServedModel.Recommend),
            EdgeForecaster => nameof(ServedModel.Forecast),
            EdgeDetector => nameof(ServedModel.Detect),
            EdgeSegmenter => nameof(ServedModel.Segment),
            EdgePredictor => nameof(ServedModel.Predict),
            _ => nameof(ServedModel.Run),
        });

    /// <summary>Runs the model on a program's own tensors, which later versions must then take too.</summary>
    public IReadOnlyDictionary<string, OnnxTensor> Run(IReadOnlyDictionary<string, OnnxTensor> inputs)
    {
        isRunOnTensors = true;
        return Model.Run(inputs);
    }

    /// <summary>Forecasts, and records which of the <see cref="SpareColumns"/> the caller supplies.</summary>
    public IReadOnlyList<Forecast> Forecast(IEnumerable<IReadOnlyDictionary<string, object?>> history, Action<string>? notice)
    {
        ArgumentNullException.ThrowIfNull(history);
        IReadOnlyDictionary<string, object?>[] rows = [.. history];
        IReadOnlyList<Forecast> forecasts = As<EdgeForecaster>().Predict(rows, notice);
        // Planned rows at the end may have fewer columns.
        foreach (IReadOnlyDictionary<string, object?> row in rows.Take(1).Concat(rows.TakeLast(1))) spare.RemoveAbsent(row);
        return forecasts;
    }

    public void SendWarningsTo(Action<string> warn)
    {
        if (runner is EdgeSegmenter segmenter) segmenter.Warning = warn;
    }

    /// <summary>Returns false if the model is disposed, in which case another version is already current.</summary>
    public bool TryRetain()
    {
        for (int seen; (seen = Volatile.Read(ref users)) > 0;)
        {
            if (Interlocked.CompareExchange(ref users, seen + 1, seen) == seen) return true;
        }

        return false;
    }

    public void Release(ModelMetrics metrics)
    {
        if (Interlocked.Decrement(ref users) > 0) return;
        runner.Dispose();
        metrics.Retire(this);
    }

    private static string[] DescribeTensors(OnnxModel model) =>
        [.. model.Inputs.Select(static input => $"{input.Name} [{string.Join(", ", input.Shape)}]")];

    private static ModelVersion OfPredictor(EdgePredictor predictor, string[] tensors, ModelVersion? previous)
    {
        OnnxModel model = predictor.Model;
        var contract = new ModelContract(model.ReadTask(), null, predictor.Labels, tensors);
        if (predictor.Pixels is not null)
        {
            RequireNumbers(model, predictor.Predict([0], 1, 1).Probabilities.Values);
            // Images are resized, so a later version may have another size.
            return new(model, predictor, contract with { Inputs = [RawInputs.Image] }, previous);
        }

        // A program that has started on a BERT model without a tokenizer passes token ids, which a model with one takes too.
        if (previous?.first.Inputs.SequenceEqual(tensors) == true) return new(model, predictor, contract, previous);
        if (previous is not null) predictor.RequireTokenizer();
        if (predictor.Table is null) return new(model, predictor, contract, previous);
        string[] columns = [.. predictor.Table.Columns.Select(static column => column.InputName)];
        return OfTable(predictor, predictor, SeriesOf(predictor, previous), columns, previous);
    }

    private static EdgeSeries? SeriesOf(EdgePredictor predictor, ModelVersion? previous) =>
        predictor.Table?.Reading?.Window is null ? null : new(predictor, previous?.Series);

    private static ModelVersion OfTable(
        EdgePredictor predictor, IDisposable runner, EdgeSeries? series, string[] columns, ModelVersion? previous)
    {
        (OnnxModel model, TableSession table) = (predictor.Model, predictor.Table!);
        Prediction ofZeros = table.PredictMany([0], static (_, _, _) => { })[0];
        RequireNumbers(model, ofZeros.Probabilities.Values.Append(ofZeros.Value ?? 0));
        var contract = new ModelContract(model.ReadTask(), table.Target, predictor.Labels, columns);
        if (series is not null && table.Reading?.Window is { } window)
        {
            // The remembered rows fit only the same window.
            string rows = $"windows of {window.Rows} rows ({string.Join(", ", window.ReadColumns())})";
            contract = contract with { Inputs = [.. columns.Except(window.AddedColumns())], Rows = rows };
        }

        return new(model, runner, contract, previous) { Series = series, Monitors = [.. table.Columns.Select(static one => one.Monitor)] };
    }

    private static void RequireNumbers(OnnxModel model, IEnumerable<float> trial)
    {
        if (trial.Any(float.IsNaN)) throw new InvalidDataException($"{model.Name} predicts NaN: train and export the model again");
    }

    // The contract of an image or BERT model names what Predict takes, and not the tensors.
    private string? FindBreachForRun(OnnxModel next)
    {
        bool convertsInputs = runner is EdgePredictor { Pixels: not null } or EdgePredictor { TakesTokens: true };
        if (!isRunOnTensors || !convertsInputs) return null;
        return (first with { Inputs = DescribeTensors(Model) }).FindBreach(first with { Inputs = DescribeTensors(next) });
    }
}
