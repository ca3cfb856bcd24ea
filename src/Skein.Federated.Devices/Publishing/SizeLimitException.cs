namespace Skein.Federated.Devices.Publishing;

/// <summary>The inner exception of an error about a download, or a file in it, that is too large for the device.</summary>
internal sealed class SizeLimitException() : InvalidOperationException("the file exceeds this device's size limit");
