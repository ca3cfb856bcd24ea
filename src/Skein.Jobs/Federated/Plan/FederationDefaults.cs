namespace Skein.Jobs.Federated.Plan;

/// <summary>The defaults of a federation's rounds. A simulation's <c>job.json</c> and a coordinator's state repeat them.</summary>
/// <param name="Rounds">The number of rounds.</param>
/// <param name="Strategy">The algorithm.</param>
/// <param name="Parameter">The parameter of the job's algorithm; null for that of <see cref="AlgorithmChoice"/>.</param>
internal sealed record FederationDefaults(int Rounds, string Strategy, double? Parameter)
{
    public static FederationDefaults Usual { get; } = new(Rounds: 20, FederatedJob.DefaultStrategy, Parameter: null);

    /// <summary>Returns the defaults of a new run.</summary>
    public static FederationDefaults FindUsual(FederatedJob job, FederatedTask task) =>
        job.Sized?.Defaults ?? Usual with { Strategy = task.PreferredStrategy ?? Usual.Strategy };

    /// <summary>Returns the stored defaults or else the usual ones, and records them.</summary>
    /// <param name="resolved">The federation's values.</param>
    /// <param name="strategy">The algorithm that the user has chosen, or null.</param>
    /// <param name="usual">The defaults of a new run.</param>
    /// <param name="headLayers">The number of the model's output layers, which <c>fedper</c> keeps by default.</param>
    /// <exception cref="ArgumentException">A stored value is invalid.</exception>
    public static FederationDefaults Choose(ResolvedGroup resolved, string? strategy, FederationDefaults usual, int headLayers)
    {
        int rounds = resolved.Choose("rounds", usual.Rounds);
        if (rounds == 0) throw new ArgumentException("'resolved' has rounds=0: remove it, and pass --rounds 0 to score a model");
        string usualStrategy = resolved.Choose("aggregation", usual.Strategy);
        double? parameter = AlgorithmChoice.ChooseParameter(strategy ?? usualStrategy, resolved, usual.Parameter, headLayers);
        return new(rounds, usualStrategy, parameter);
    }
}
