namespace Skein.Federated.Privacy.Accounting;

/// <summary>The privacy cost for each record or client.</summary>
/// <param name="Epsilon">The ε of (ε, δ)-differential privacy: 0 or more.</param>
/// <param name="Order">The Rényi order that gave this ε; null for other accountants.</param>
public readonly record struct PrivacyCost(double Epsilon, double? Order);
