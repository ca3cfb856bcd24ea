using System.Diagnostics.CodeAnalysis;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Skein.Edge.Serving;
using Skein.Preprocessing.Records;

namespace Skein.Edge;

/// <summary>
/// A <see cref="ServedModel"/> of a table that predicts for records. Register it with <c>services.AddSkeinModel&lt;TRow&gt;</c> or
/// <c>services.AddEmptySkeinModel&lt;TRow&gt;</c>, or construct it. A model that was trained with <c>--window</c> remembers each series'
/// latest records, unless they have members for its statistics. Thread-safe.
/// </summary>
/// <inheritdoc cref="EdgePredictor{TRow}" path="/typeparam"/>
public sealed class ServedModel<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow> : IDisposable
{
    /// <inheritdoc cref="ServedModel(string, ServedModelOptions, IServiceProvider)"/>
    public ServedModel(string name, ServedModelOptions? options = null, IServiceProvider? services = null)
        : this(new ServedModel(name, path: null, ModelVersion.Load<TRow>, options, services)) { }

    internal ServedModel(ServedModel untyped) => Untyped = untyped;

    /// <inheritdoc cref="ServedModel.Name"/>
    public string Name => Untyped.Name;

    /// <inheritdoc cref="ServedModel.IsLoaded"/>
    public bool IsLoaded => Untyped.IsLoaded;

    /// <inheritdoc cref="ServedModel.Sha256"/>
    public string Sha256 => Untyped.Sha256;

    /// <inheritdoc cref="ServedModel.LoadedAt"/>
    public DateTimeOffset LoadedAt => Untyped.LoadedAt;

    /// <inheritdoc cref="EdgePredictor.Labels"/>
    public IReadOnlyList<string> Labels => Untyped.Labels;

    internal ServedModel Untyped { get; }

    /// <inheritdoc cref="EdgePredictor{TRow}.Predict(TRow)"/>
    public Prediction Predict(TRow row) => Untyped.Use(row, static (version, row) => version.As<EdgePredictor<TRow>>().Predict(row));

    /// <inheritdoc cref="EdgePredictor{TRow}.Predict{TResult}(TRow)"/>
    public TResult Predict<[DynamicallyAccessedMembers(RecordMember.ResultKinds)] TResult>(TRow row) =>
        Untyped.Use(row, static (version, row) => version.As<EdgePredictor<TRow>>().Predict<TResult>(row));

    /// <inheritdoc cref="EdgePredictor{TRow}.PredictMany"/>
    /// <remarks>One version of the model predicts for all the records.</remarks>
    public IReadOnlyList<Prediction> PredictMany(IEnumerable<TRow> rows) =>
        Untyped.Use(rows, static (version, rows) => version.As<EdgePredictor<TRow>>().PredictMany(rows));

    /// <inheritdoc cref="EdgeSeries.Forget"/>
    public void Forget(string series) => Untyped.Forget(series);

    /// <inheritdoc cref="ServedModel.Reload"/>
    public bool Reload() => Untyped.Reload();

    /// <inheritdoc cref="ServedModel.LoadAsync"/>
    public Task LoadAsync(Stream content, CancellationToken cancellationToken = default) => Untyped.LoadAsync(content, cancellationToken);

    /// <inheritdoc cref="ServedModel.CheckHealth"/>
    public HealthCheckResult CheckHealth() => Untyped.CheckHealth();

    /// <inheritdoc cref="ServedModel.Dispose"/>
    public void Dispose() => Untyped.Dispose();
}
