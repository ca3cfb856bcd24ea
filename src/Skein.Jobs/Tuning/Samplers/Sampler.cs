namespace Skein.Jobs.Tuning;

/// <summary>The method by which a <see cref="Study"/> chooses the parameters of its trials.</summary>
public enum Sampler
{
    /// <summary>The tree-structured Parzen estimator, which learns from earlier trials. The first ten trials are random.</summary>
    Tpe,

    /// <summary>Random draws without repeats (Bergstra and Bengio 2012, "Random search for hyper-parameter optimization").</summary>
    Random,

    /// <summary>Every combination once, in an order that spreads over the grid. All ranges must be discrete.</summary>
    Grid,
}
