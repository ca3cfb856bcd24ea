using System.Collections.Concurrent;
using System.Diagnostics.CodeAnalysis;
using Skein.Data;
using Skein.Preprocessing.Records;

namespace Skein.Edge;

/// <summary>An exported table or text model for records, from <see cref="EdgePredictor.Open{TRow}"/>. Thread-safe.</summary>
/// <typeparam name="TRow">
/// Has a public property or field for each of the model's columns. Letter case, spaces, hyphens and underscores need not match, and
/// <c>[Column("name")]</c> gives any other name. Null is a missing value, and other members are ignored.
/// </typeparam>
public sealed class EdgePredictor<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow> : IDisposable
{
    private readonly RowWriter<TRow> write;
    private readonly (string Column, RecordMember<TRow> Member)[] seriesColumns = [];
    private readonly ConcurrentDictionary<Type, (object Bound, Action<EdgePredictor<TRow>> BindIn)> resultTypes = new();

    /// <param name="untyped">The model.</param>
    /// <param name="series">Computes the statistics of a window if the records lack them. Without it, such records are refused.</param>
    internal EdgePredictor(EdgePredictor untyped, EdgeSeries? series)
    {
        (Untyped, string name) = (untyped, untyped.Model.Name);
        untyped.RequireTokenizer();
        Table = untyped.Table ?? throw new InvalidDataException(
            $"{name} takes {string.Join(", ", untyped.Inputs.Select(static input => $"'{input.Name}'"))} instead of a table's columns, so "
            + $"it cannot predict for records: open it with {nameof(EdgePredictor)}.{nameof(EdgePredictor.Open)}, without a record type");
        InputColumn[] supplied = Table.Columns;
        if (Table.Reading?.Window is { } window && window.AddedColumns().Intersect(untyped.Inputs.Select(static input => input.Name))
            .FirstOrDefault(static column => RecordType<TRow>.Shared.Find(column) is null) is { } absent)
        {
            Series = series ?? throw new InvalidDataException(
                $"{name} was trained with --window {window.Rows}, so it needs statistics of earlier rows, such as '{absent}', which "
                + $"{RecordMember.Describe(typeof(TRow))} lacks: add a member for each, or let {nameof(EdgeSeries)} compute them");
            supplied = [.. supplied.ExceptBy(window.AddedColumns(), static column => column.InputName)];
            string[] names = [.. supplied.Select(static column => column.Monitor.Name).Union(window.ReadColumns())];
            seriesColumns = [.. names.Zip(RecordType<TRow>.Shared.Bind(names))];
        }

        write = RecordWriter.For<TRow>(supplied, name);
    }

    /// <inheritdoc cref="EdgePredictor.Labels"/>
    public IReadOnlyList<string> Labels => Untyped.Labels;

    internal EdgePredictor Untyped { get; }

    internal TableSession Table { get; }

    /// <summary>Null if a record holds all inputs.</summary>
    internal EdgeSeries? Series { get; }

    /// <summary>Predicts for one record.</summary>
    /// <exception cref="InvalidDataException">A value cannot be read, such as a list of another length; the message names it.</exception>
    public Prediction Predict(TRow row) =>
        row is null ? throw new ArgumentNullException(nameof(row)) : Series?.Predict(ValuesOf(row)) ?? Table.Predict(row, write);

    /// <summary>Predicts for one record, and returns the result as your own type.</summary>
    /// <typeparam name="TResult">
    /// A bool, enum, string or number, which receives the prediction; or a record whose members are named like the columns that
    /// <c>skein predict</c> writes, such as <c>Prediction</c>, <c>ProbabilityYes</c> and <c>Score</c>.
    /// </typeparam>
    /// <exception cref="InvalidDataException">A value cannot be read, or the result does not fit the type.</exception>
    public TResult Predict<[DynamicallyAccessedMembers(RecordMember.ResultKinds)] TResult>(TRow row) =>
        Bind<TResult>().Create(Untyped.Outputs.ValuesOf(Predict(row)));

    /// <summary>Predicts for records in batches, which is faster than one at a time. The results are in the records' order.</summary>
    /// <exception cref="InvalidDataException">A value cannot be read; the message names its row and column.</exception>
    public IReadOnlyList<Prediction> PredictMany(IEnumerable<TRow> rows)
    {
        ArgumentNullException.ThrowIfNull(rows);
        return Series?.PredictMany([.. rows.Select(ValuesOf)]) ?? Table.PredictMany(rows, write);
    }

    /// <inheritdoc cref="EdgePredictor.CountUnusual"/>
    public IReadOnlyDictionary<UnusualValue, long> CountUnusual() => Untyped.CountUnusual();

    /// <inheritdoc cref="EdgePredictor.Dispose"/>
    public void Dispose() => Untyped.Dispose();

    /// <summary>Checks that the result types that a program has used with another model can hold this model's results.</summary>
    /// <exception cref="InvalidDataException">One cannot, such as an enum that lacks a new class.</exception>
    internal void BindResultTypesOf(EdgePredictor<TRow> other)
    {
        foreach ((_, Action<EdgePredictor<TRow>> bindIn) in other.resultTypes.Values) bindIn(this);
    }

    private Dictionary<string, object?> ValuesOf(TRow row) => row is null
        ? throw new ArgumentNullException(nameof(row))
        : seriesColumns.ToDictionary(static one => one.Column, one => one.Member.Value(row));

    private ResultType<TResult> Bind<[DynamicallyAccessedMembers(RecordMember.ResultKinds)] TResult>()
    {
        if (resultTypes.TryGetValue(typeof(TResult), out var known)) return (ResultType<TResult>)known.Bound;
        var type = new ResultType<TResult>(Untyped.Outputs.Columns);
        // A type that lacks a rare class must not wait for that class to fail.
        var even = Labels.ToDictionary(static label => label, _ => 1f / Labels.Count);
        foreach (string label in Labels) type.Create(Untyped.Outputs.ValuesOf(new(label, null, even)));
        resultTypes[typeof(TResult)] = (type, static predictor => predictor.Bind<TResult>());
        return type;
    }
}
