namespace Skein.Federated.Devices.Privacy.Accounting;

/// <summary>The differential-privacy cost ε per record or client, as computed by an accountant.</summary>
/// <param name="Epsilon">The ε of (ε, δ)-differential privacy: 0 or more.</param>
/// <param name="Order">The Rényi order that gave this ε; null for other accountants.</param>
internal readonly record struct PrivacyCost(double Epsilon, double? Order);
