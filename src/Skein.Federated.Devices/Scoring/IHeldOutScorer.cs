namespace Skein.Federated.Devices.Scoring;

/// <summary>Measures global models on a device's held-out rows. Calls never overlap.</summary>
internal interface IHeldOutScorer
{
    /// <summary>Returns the sum of the losses of the validation rows, and their number.</summary>
    Task<(double Loss, long Rows)> ValidateAsync(float[] parameters, CancellationToken cancellationToken);

    /// <summary>Returns the device's answer in the stage <see cref="ScoringStage.Normalization"/>.</summary>
    Task<long[]> MeasureStatisticsAsync(float[] parameters, CancellationToken cancellationToken);

    /// <summary>Lets further rounds train on the held-out rows too.</summary>
    void BeginRefit();

    /// <summary>Returns the device's part of the score or, if there are no settings yet, of the calibration.</summary>
    Task<long[]> CountAsync(float[] parameters, HeldOutQuery query, CancellationToken cancellationToken);
}

/// <summary>A request for sums over a device's held-out rows.</summary>
/// <param name="Settings">The result of the calibration; null asks for the calibration itself.</param>
/// <param name="WithTrainingRows">Whether the calibration includes the training rows.</param>
/// <param name="Length">The number of integers in the answer.</param>
internal sealed record HeldOutQuery(double[]? Settings, bool WithTrainingRows, int Length);
