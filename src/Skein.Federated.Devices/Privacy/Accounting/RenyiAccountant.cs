namespace Skein.Federated.Devices.Privacy.Accounting;

/// <summary>The methods of converting a Rényi divergence to an ε at a given δ.</summary>
internal enum RenyiConversion
{
    /// <summary>
    /// The tighter conversion of Canonne, Kamath and Steinke 2020, "The discrete Gaussian for differential privacy", proposition 12.
    /// </summary>
    Improved,

    /// <summary>
    /// The original conversion of Mironov 2017, "Rényi differential privacy", proposition 3; it gives a 10 to 20% larger ε.
    /// </summary>
    Classic,
}

/// <summary>
/// The Rényi differential privacy (RDP) accountant (Mironov, Talwar and Zhang 2019, "Rényi differential privacy of the
/// sampled Gaussian mechanism"). Fast, and always an upper bound; <see cref="PrivacyLossAccountant"/> is tighter.
/// </summary>
/// <param name="conversion">How ε follows from the divergence.</param>
internal sealed class RenyiAccountant(RenyiConversion conversion = RenyiConversion.Improved) : PrivacyAccountant
{
    // Others' accountants have those up to 63; greater ones serve an ε far below 1.
    private static readonly double[] Orders =
    [
        .. Enumerable.Range(11, 99).Select(static tenths => tenths / 10.0), .. Enumerable.Range(11, 53),
        80, 96, 128, 192, 256, 384, 512, 1024,
    ];

    // Those of each order, for each mechanism: a training asks after every round.
    private readonly Dictionary<SampledGaussian, double[]> moments = [];

    private protected override PrivacyCost Compute(double delta)
    {
        foreach (SampledGaussian used in Spent.Keys.Except(moments.Keys).ToArray()) moments[used] = [.. Orders.Select(used.LogMoment)];
        PrivacyCost min = Orders.Index().Select(order =>
        {
            double divergence = Spent.Sum(used => used.Value * moments[used.Key][order.Index]) / (order.Item - 1);
            return new PrivacyCost(Convert(order.Item, divergence, delta), order.Item);
        }).MinBy(static cost => cost.Epsilon);
        return min with { Epsilon = Math.Max(0, min.Epsilon) };
    }

    private double Convert(double order, double divergence, double delta) => conversion == RenyiConversion.Classic
        ? divergence - (Math.Log(delta) / (order - 1))
        : divergence + Math.Log((order - 1) / order) - ((Math.Log(delta) + Math.Log(order)) / (order - 1));
}
