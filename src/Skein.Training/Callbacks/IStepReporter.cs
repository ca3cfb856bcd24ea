namespace Skein.Training.Callbacks;

/// <summary>
/// A callback whose <see cref="ITrainerCallback.OnStepEnd"/> only records or checks a step's numbers. While the host runs ahead of a GPU,
/// that call comes late: after the next step's passes, but before its update, and before the position, a validation or a checkpoint
/// could show the difference.
/// </summary>
internal interface IStepReporter : ITrainerCallback;
