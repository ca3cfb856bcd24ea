using System.Text.Json;

namespace Skein.Workloads.Tasks;

/// <summary>An algorithm that all sites of a federation run in lockstep, exchanging only sums. Thread-safe.</summary>
internal interface IFederatedLearner
{
    /// <summary>The fewest training rows of a site.</summary>
    int FewestRows { get; }

    int MaxRounds(bool stopsEarly);

    /// <exception cref="NotSupportedException">This machine cannot run the algorithm.</exception>
    void Load();

    /// <summary>Returns the number of a fitted model's values, and the notes on its options.</summary>
    (long Values, IEnumerable<Notice> Notes) Describe(nn.Module model);

    /// <summary>Returns the description to save with a fitted model: without the values of the columns that it does not read.</summary>
    ModelDescription RemoveUnusedValues(ModelDescription description, nn.Module model);

    /// <summary>Runs the rounds that follow the earlier ones, and leaves the best in the model. All sites call it.</summary>
    IEnumerable<LearnerRound> Fit(nn.Module model, LearnerSite site, IEnumerable<LearnerRound> earlier);

    /// <summary>Returns an action that takes all rounds in order, and keeps the best so far in the model.</summary>
    Action<LearnerRound> Follow(nn.Module model);

    /// <summary>Returns a fitted model as the text that <see cref="StartFrom"/> takes.</summary>
    /// <exception cref="ArgumentException">This learner's options cannot continue the model.</exception>
    string Pack(nn.Module model);

    /// <summary>Returns a learner whose rounds add to a packed model.</summary>
    IFederatedLearner StartFrom(string packed);

    /// <summary>Returns a learner that runs so many rounds if the sites have no validation rows.</summary>
    IFederatedLearner WithRounds(int rounds);
}

/// <summary>One site of an <see cref="IFederatedLearner"/>. It owns nothing.</summary>
/// <param name="Train">The rows to fit.</param>
/// <param name="Validation">The rows for early stopping; null for none.</param>
/// <param name="Sum">Replaces a vector by its sum over all sites.</param>
internal sealed record LearnerSite(InMemoryDataset Train, InMemoryDataset? Validation, Action<Memory<long>> Sum)
{
    /// <summary>The site's part of <see cref="Train"/>; null for all.</summary>
    public long[]? TrainRows { get; init; }

    /// <summary>The site's part of <see cref="Validation"/>; null for all.</summary>
    public long[]? ValidationRows { get; init; }

    /// <summary>The group of each row of <see cref="Train"/>; null for none.</summary>
    public int[]? Groups { get; init; }

    /// <summary>The fewest groups behind a value of the model, the same at all sites; null counts rows instead.</summary>
    public int? MinimumGroups { get; init; }

    /// <summary>The number of threads, unless an option sets it; 0 for LibTorch's.</summary>
    public int Threads { get; init; }
}

/// <summary>One round of an <see cref="IFederatedLearner"/>, which is the same at all sites.</summary>
/// <param name="Rows">The number of training rows of all sites.</param>
/// <param name="Loss">Their mean loss.</param>
/// <param name="StoppingLoss">The mean loss of the validation rows; null without early stopping.</param>
/// <param name="Best">The best round so far.</param>
/// <param name="State">The round's change to the model, which only the learner reads.</param>
internal sealed record LearnerRound(int Rows, double Loss, double? StoppingLoss, int Best, JsonElement State);
