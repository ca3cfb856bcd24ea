using static TorchSharp.torch;

namespace Skein.Federated.Server.Publishing;

/// <summary>The stored record of a published model. All trainings of a state share the latest one.</summary>
/// <param name="Model">Its number and score.</param>
/// <param name="Hash">The hash of its parameters.</param>
/// <param name="Settings">Its calibration, as in <see cref="ScoringState.Settings"/>.</param>
/// <param name="Subject">What it predicts. Scores of different subjects cannot be compared.</param>
/// <param name="HasFolder">Whether sites can fetch it as a model folder.</param>
internal sealed record Publication(PublishedModel Model, string Hash, double[] Settings, string? Subject, bool HasFolder)
{
    /// <summary>By metric, the highest error that a later model of the same training may have.</summary>
    public Dictionary<string, double> Limits { get; init; } = [];

    /// <inheritdoc cref="ScoringState.Calibration"/>
    public double[] Calibration { get; init; } = [];

    public static string NamePackage(int training) => $"{RunStore.PublishedFiles}package-{training}";

    /// <summary>Returns the name under which one of its files is stored.</summary>
    public string NameFile(PublishedFile file) => file switch
    {
        PublishedFile.TrainingPackage => NamePackage(Model.Training),
        PublishedFile.Folder => $"{RunStore.PublishedFiles}folder-{Model.Number}",
        _ => $"{RunStore.PublishedFiles}parameters-{Model.Number}",
    };

    public PublishedOffer ToOffer() => new()
    {
        Number = Model.Number,
        Training = Model.Training,
        Round = Model.Round,
        Metrics = { Model.Metrics.ToDictionary() },
        Model = Hash,
        Settings = { Settings },
        Calibration = { Calibration },
    };
}

/// <summary>A training's latest decision about publishing.</summary>
/// <param name="Count">The number of decisions so far.</param>
/// <param name="Round">The round that it followed.</param>
/// <param name="IsFinal">Whether the training had ended.</param>
/// <param name="Objection">Why the training's latest model was withheld; null if it was not.</param>
internal sealed record Review(int Count, int Round, bool IsFinal, string? Objection)
{
    /// <summary>Returns whether another decision is due after so many rounds.</summary>
    public bool IsNextDue(int rounds, bool isTrained, FederatedServerOptions options)
    {
        if (rounds == 0) return false;
        if (!isTrained) return Round < rounds && rounds % options.PublishEvery == 0;
        return Round < rounds || !IsFinal || (Objection is not null && options.AlwaysPublish);
    }
}

/// <summary>A model that may be published. The module is valid only during the call that receives it.</summary>
internal sealed record Candidate(nn.Module<Tensor, Tensor> Module, HeldOutSums? HeldOut, bool HasOwnData, PrivacyStatement? Statement);

/// <summary>Test metrics, and the 95% intervals of some of them.</summary>
internal sealed record CandidateScore(Dictionary<string, double> Metrics, Dictionary<string, double[]> Intervals);

/// <summary>The job's side of publishing.</summary>
/// <param name="Subject">See <see cref="Publication.Subject"/>.</param>
/// <param name="Score">Returns the score that follows from the held-out sums; null for none.</param>
/// <param name="Pack">Returns the packed model folder.</param>
internal sealed record PublishingPlan(string Subject, Func<Candidate, CandidateScore?> Score, Func<Candidate, byte[]> Pack);
