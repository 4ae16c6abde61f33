# Forms a cluster from hosts that have the tidegate package, and adds new or rebuilt hosts to it.
# Run `ansible-playbook -i inventory ansible.yaml` with an inventory such as:
#
#   [tidegate]
#   lb1 cluster_ip=10.0.0.1
#   lb2 cluster_ip=10.0.0.2
#   lb3 cluster_ip=10.0.0.3
- name: Set up the tidegate cluster
  hosts: tidegate
  become: true
  gather_facts: false
  # An unreachable host may be a member, so continuing could create a second cluster.
  any_errors_fatal: true
  vars:
    members: "{{ probes.results | selectattr('rc', 'eq', 0) | map(attribute='item') | list }}"
    seed: "{{ (members + ansible_play_hosts_all) | first }}"
  tasks:
    - name: Find the members, including hosts outside --limit
      ansible.builtin.command: grep -q '^[^#]*shared_config' /etc/tidegate/lb.yaml
      delegate_to: "{{ item }}"
      loop: "{{ groups.tidegate }}"
      run_once: true
      register: probes
      check_mode: false
      changed_when: false
      failed_when: probes.rc not in [0, 1]

    # An earlier run may have written the configuration and then failed to start the service.
    - name: Start the members that are not running
      ansible.builtin.shell: >-
        systemctl is-active tidegate ||
        { systemctl enable tidegate && systemctl restart tidegate && echo started; }
      when: inventory_hostname in members
      register: service
      changed_when: "'started' in service.stdout"

    - name: Create the cluster if it has no member
      ansible.builtin.command: >-
        tidegate init --if-needed --shared-config --start --advertise {{ cluster_ip }}
      when: inventory_hostname == seed
      register: init
      changed_when: "'nothing changed' not in init.stdout"

    - name: Add the other hosts
      when: inventory_hostname not in members + [seed] and not ansible_check_mode
      block:
        - name: Create an invitation
          ansible.builtin.command: tidegate invite --json
          delegate_to: "{{ seed }}"
          register: invitation
          no_log: true

        - name: Join the cluster
          ansible.builtin.command:
            cmd: >-
              tidegate join --if-needed --advertise {{ cluster_ip }}:9090
              {{ hostvars[seed].cluster_ip }} -
            stdin: "{{ (invitation.stdout | from_json).token }}"
          throttle: 1
          no_log: true
