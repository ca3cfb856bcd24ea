using Microsoft.Extensions.AI;
using Microsoft.Extensions.Logging;
using Skein.Workloads;
using Skein.Workloads.Trained.Language;

namespace Microsoft.Extensions.DependencyInjection;

/// <summary>Registers language models in an application's services.</summary>
public static class SkeinChatExtensions
{
    /// <summary>
    /// Registers a <see cref="SkeinChatClient"/> as the singleton <see cref="IChatClient"/>. This call checks the model's files, so a bad
    /// model stops the application before it starts. The weights are loaded when the client is first needed.
    /// </summary>
    /// <inheritdoc cref="AddSkeinChatClient(IServiceCollection, string, string, Device)"/>
    public static IServiceCollection AddSkeinChatClient(this IServiceCollection services, string path, Device? device = null)
    {
        ArgumentNullException.ThrowIfNull(services);
        LanguageModelFolder folder = Open(path);
        return services.AddSingleton<IChatClient>(provider => Create(provider, folder, device));
    }

    /// <summary>Registers one of several language models. A handler asks for it with <c>[FromKeyedServices(name)]</c>.</summary>
    /// <param name="services">The application's services.</param>
    /// <param name="name">The service's key.</param>
    /// <param name="path">A run directory, model folder or Hugging Face folder, absolute or relative to the current directory.</param>
    /// <param name="device">The device of the network; null for the CPU.</param>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">The model is damaged, or is no language model.</exception>
    public static IServiceCollection AddSkeinChatClient(this IServiceCollection services, string name, string path, Device? device = null)
    {
        ArgumentNullException.ThrowIfNull(services);
        ArgumentException.ThrowIfNullOrEmpty(name);
        LanguageModelFolder folder = Open(path);
        return services.AddKeyedSingleton<IChatClient>(name, (provider, _) => Create(provider, folder, device));
    }

    private static SkeinChatClient Create(IServiceProvider provider, LanguageModelFolder folder, Device? device) =>
        new(folder, device) { Logger = provider.GetService<ILogger<SkeinChatClient>>() };

    private static LanguageModelFolder Open(string path)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        return LanguageModelFolder.Open(path);
    }
}
