namespace Skein.Core;

/// <summary>
/// The settings with which a training loop joins a federation. Pass a <c>FederatedClientOptions</c>, from the package
/// <c>Skein.Federated</c>; no other implementation is accepted.
/// </summary>
public interface IFederationOptions;
