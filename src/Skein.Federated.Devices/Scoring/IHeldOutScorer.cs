namespace Skein.Federated.Devices;

/// <summary>Measures global models on a device's held-out rows. Calls never overlap.</summary>
internal interface IHeldOutScorer
{
    /// <summary>Returns the sum of the losses of the validation rows, and their number.</summary>
    Task<(double Loss, long Rows)> ValidateAsync(float[] parameters, CancellationToken cancellationToken);

    /// <summary>Returns the device's part of the score or, if there are no settings yet, of the calibration.</summary>
    Task<long[]> CountAsync(float[] parameters, double[]? settings, CancellationToken cancellationToken);
}
