using System.Text.Json.Serialization;
using Skein.Data.Prediction;
using Skein.Federated;
using Skein.Federated.Devices.Client;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Results;

namespace Skein.Jobs;

/// <summary>The outcome of a <see cref="DeviceJob"/>, as in its <c>summary.json</c>. It is meant for the owner of the data only.</summary>
/// <param name="Client">The device's number.</param>
/// <param name="Samples">The number of the device's training samples.</param>
/// <param name="Rounds">The number of rounds that accepted the device's update.</param>
/// <param name="ParameterChecksum">The checksum of the final global model.</param>
/// <param name="Epsilon">The ε that the device has spent in all its runs with this kind of differential privacy, or null.</param>
/// <param name="RunDirectory">The absolute path of the run directory.</param>
/// <param name="ModelDirectory">
/// The absolute path of the model folder, which holds the personal model if there is one; empty if the run only scored a model, or if
/// the site ran its own program.
/// </param>
public sealed record DeviceResult(
    int Client, int Samples, int Rounds, string ParameterChecksum, double? Epsilon, string RunDirectory, string ModelDirectory)
{
    /// <summary>
    /// The data that differential privacy protects at this device: a <c>row</c>, a <c>group</c> or the <c>site</c>. Null without any.
    /// </summary>
    public string? PrivacyUnit { get; init; }

    /// <summary>The δ at which <see cref="Epsilon"/> holds; null without differential privacy.</summary>
    public double? Delta { get; init; }

    /// <summary>Whether <see cref="Epsilon"/> is the coordinator's figure, because the device has added no noise of its own.</summary>
    public bool TrustsCoordinator { get; init; }

    /// <summary>The coordinator's statement about the shared model; null without privacy.</summary>
    public PrivacyStatement? PrivacyStatement { get; init; }

    /// <summary>The device's notes and warnings.</summary>
    public IReadOnlyList<Notice> Notices { get; init; } = [];

    /// <summary>With <see cref="DeviceJob.Compare"/>, the held-out metrics of a model trained on this device alone, or null.</summary>
    public IReadOnlyDictionary<string, double>? OwnMetrics { get; init; }

    /// <summary>The metrics of the federation's model on the same rows. With <c>fedper</c>, its head is untrained.</summary>
    public IReadOnlyDictionary<string, double>? SharedMetrics { get; init; }

    /// <summary>The held-out metrics of the device's personal model; null without one, or if no rows were scored.</summary>
    public IReadOnlyDictionary<string, double>? PersonalMetrics { get; init; }

    /// <summary>The checksum of the personal model that <c>fedper</c> or <c>ditto</c> has trained here; null without one.</summary>
    public string? PersonalChecksum { get; init; }

    /// <summary>With a schema, the metrics of the saved model on this device's held-out rows; null if none were scored.</summary>
    public IReadOnlyDictionary<string, double>? TestMetrics { get; init; }

    /// <summary>Whether the saved model was trained again on all rows, after the metrics were measured.</summary>
    public bool Refitted { get; init; }

    /// <summary>The table of the compared models for a terminal, or null.</summary>
    internal string? ComparisonText { get; private init; }

    /// <summary>The device's privacy account in plain words, or null.</summary>
    [JsonInclude]
    internal string? SpendingText { get; private init; }

    /// <summary>The totals of the site's record of messages; null if it has none.</summary>
    [JsonInclude]
    internal SentSummary? Sent { get; init; }

    /// <summary>Whether only the devices train the last layers, so that the shared model is incomplete.</summary>
    [JsonInclude]
    internal bool HasPersonalHead { get; init; }

    /// <inheritdoc cref="TrainSummary.Target"/>
    [JsonInclude]
    internal string? Target => Score?.Target;

    /// <inheritdoc cref="TrainSummary.TestRows"/>
    [JsonInclude]
    internal long? TestRows => Score?.Rows;

    /// <inheritdoc cref="TrainSummary.TestUnit"/>
    [JsonInclude]
    internal string? TestUnit => Score is { Evaluation: null } ? Score.Unit : null;

    /// <inheritdoc cref="TrainSummary.Baseline"/>
    [JsonInclude]
    internal string? Baseline => Score is { Evaluation: null } ? Score.Baseline : null;

    /// <inheritdoc cref="TrainSummary.TestIntervals"/>
    [JsonInclude]
    internal IReadOnlyDictionary<string, double[]>? TestIntervals => Score?.Intervals;

    /// <inheritdoc cref="TrainSummary.BaselineMetrics"/>
    [JsonInclude]
    internal IReadOnlyDictionary<string, double>? BaselineMetrics => Score?.BaselineMetrics;

    /// <inheritdoc cref="TrainSummary.Verdict"/>
    [JsonInclude]
    internal BaselineVerdict? Verdict
    {
        get
        {
            BaselineVerdict? ofScore = Score is null ? null : Jobs.Results.Verdict.Decide(Score, Score.Loss ?? double.NaN);
            return (MayLeak ? Jobs.Results.Verdict.FindAbstention(ofScore) : null) ?? ofScore;
        }
    }

    /// <summary>Whether the site's own split may leak, so that its score claims no win.</summary>
    internal bool MayLeak { get; init; }

    /// <inheritdoc cref="TrainSummary.UnseenTestMetrics"/>
    [JsonInclude]
    internal IReadOnlyDictionary<string, double>? UnseenTestMetrics => Score?.UnseenMetrics;

    /// <summary>The texts of the device's warnings.</summary>
    [JsonInclude]
    internal IReadOnlyList<string> Warnings => Notices.Texts(NoticeLevel.Warning);

    internal TaskScore? Score { get; private init; }

    private TaskScore? OwnScore { get; init; }

    /// <inheritdoc cref="SummaryText.WritePrivacy"/>
    internal string DescribePrivacy() => SummaryText.WritePrivacy(PrivacyStatement, SpendingText, Notices);

    internal DeviceResult With(Spending? spent, FederatedClientOptions options)
    {
        if (spent is null) return this with { Epsilon = options.Policy.MaximumEpsilon is null ? null : 0 };
        string source = spent.Scope switch
        {
            null => "by the coordinator's word: the site has added no noise of its own",
            PrivacyScope.Clients when options.Members is null => "by its own account, in which only its own noise counts without --members",
            _ => "by its own account",
        };
        return this with
        {
            Epsilon = spent.Epsilon,
            PrivacyUnit = spent.Unit,
            Delta = spent.Delta,
            TrustsCoordinator = spent.Scope is null,
            SpendingText = $"In all its runs with this kind of privacy, this site has spent epsilon {spent.Epsilon:0.####} per "
                + $"{spent.Unit} at delta {spent.Delta}, {source}.",
        };
    }

    internal DeviceResult With(TaskScore score) => this with { Score = score, TestMetrics = score.Metrics };

    internal DeviceResult With(SiteComparison comparison)
    {
        foreach (Notice doubt in comparison.Shared.Doubts) NoticeLog.Raise(doubt);
        return With(comparison.Shared) with
        {
            OwnMetrics = comparison.Own.Metrics,
            SharedMetrics = comparison.Shared.Metrics,
            ComparisonText = SiteComparison.Tabulate(("own model", comparison.Own), ("shared model", comparison.Shared)),
            OwnScore = comparison.Own,
        };
    }

    internal DeviceResult WithPersonal(TaskScore personal, TaskScore shared)
    {
        string title = HasPersonalHead ? "shared model (untrained head)" : "shared model";
        List<(string, TaskScore)> models = [("personal model", personal), (title, shared)];
        if (OwnScore is not null) models.Add(("own model", OwnScore));
        return With(personal) with
        {
            PersonalMetrics = personal.Metrics,
            SharedMetrics = shared.Metrics,
            ComparisonText = SiteComparison.Tabulate(models),
        };
    }
}
