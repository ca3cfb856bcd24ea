namespace Skein.Training.Data;

/// <summary>The positions at which a fit starts.</summary>
/// <param name="Fit">Where the job started the fit; its epochs and steps count from here.</param>
/// <param name="Rank">Where this rank starts: the same position, or a later one if it joins a running fit.</param>
internal readonly record struct FitStart(TrainingPosition Fit, TrainingPosition Rank);
