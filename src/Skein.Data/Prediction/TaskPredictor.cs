using Skein.Core.Files;

namespace Skein.Data.Prediction;

/// <summary>A <see cref="Predictor"/> whose model neither classifies nor regresses, and so has its own output and metrics.</summary>
/// <param name="goal">The model's <c>--task</c>.</param>
/// <param name="model">Disposed with this predictor, or null.</param>
/// <param name="accepted">The <see cref="PredictionOptions.Given"/> options that it uses. The others are refused.</param>
internal abstract class TaskPredictor(string goal, IDisposable? model, params string[] accepted) : Predictor(model)
{
    public sealed override Target Target => throw Unsupported();

    private protected sealed override PredictionTable CreateTable(string data, PredictionOptions options) =>
        Tabulate(data, Checked(options));

    private protected sealed override TaskScore CreateScore(string data, PredictionOptions options) => Measure(data, Checked(options));

    /// <summary>Opens the data, and returns the content of the predictions' file.</summary>
    protected abstract PredictionTable Tabulate(string data, PredictionOptions options);

    /// <summary>Measures the model and its baseline on the data.</summary>
    protected abstract TaskScore Measure(string data, PredictionOptions options);

    private protected sealed override PredictionInput Open(string data, PredictionOptions options, bool withTarget) => throw Unsupported();

    private protected PredictionOptions Checked(PredictionOptions options) =>
        options.Given.Except(accepted).FirstOrDefault() is { } option
            ? throw new ArgumentException($"{option} does not apply to a model of --task {goal}: remove the option")
            : options;

    private InvalidOperationException Unsupported() =>
        new($"a model of --task {goal} neither classifies nor regresses: call {nameof(Predict)} or {nameof(Score)}");
}

/// <summary>The content of a file of predictions.</summary>
/// <param name="Files">The files that are read, none of which may be the output.</param>
/// <param name="Columns">The output's columns.</param>
/// <param name="Batches">Their values, enumerated once.</param>
internal sealed record PredictionTable(
    IReadOnlyList<string> Files, IReadOnlyList<ColumnSpec> Columns, IEnumerable<IReadOnlyList<Column>> Batches)
{
    /// <inheritdoc cref="PredictionInput.Conclude"/>
    public Action? Conclude { get; init; }

    /// <summary>Returns this table, unless writing it to a file or folder would replace its input or repeat a column.</summary>
    public PredictionTable CheckedFor(string output)
    {
        if (Files.Any(file => LocalPath.IsSame(file, output) || LocalPath.IsSame(Path.Join(output, Path.GetFileName(file)), file)))
        {
            throw new ArgumentException($"the output {output} is part of the input: choose another file");
        }

        return Columns.CountBy(static column => column.Name).FirstOrDefault(static name => name.Value > 1).Key is { } twice
            ? throw new ArgumentException($"the column '{twice}' cannot be copied, because the output has one of that name")
            : this;
    }
}
