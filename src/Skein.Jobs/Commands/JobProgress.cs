namespace Skein.Jobs;

/// <summary>The latest step of a running job.</summary>
/// <param name="Step">The number of completed optimizer steps, or of rounds in federated training.</param>
/// <param name="Loss">That step's training loss; NaN if it is not finite, or if differential privacy withholds it.</param>
public readonly record struct JobProgress(long Step, double Loss)
{
    /// <summary>The zero-based epoch; 0 in federated training.</summary>
    public int Epoch { get; init; }

    /// <summary>The number of epochs that the job runs unless it stops early; 0 in federated training.</summary>
    public int Epochs { get; init; }
}
